//! A fake upstream that records its requests and sends scripted responses.
use super::{
    arguments::Arguments,
    message::{Connection, Message},
};
use crate::tasks::{ExitPolicy, Tasks};
use std::{
    collections::VecDeque,
    mem,
    sync::{Arc, Mutex, MutexGuard},
};
use tokio::{io::AsyncWriteExt, net::TcpListener, sync::oneshot};
use tokio_util::sync::CancellationToken;

#[derive(Clone)]
enum Action {
    Send(Vec<u8>),
    /// Waits for `upstream continue`.
    Hold,
    Close,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) requests: Vec<Message>,
    pub(super) connections: usize,
    script: VecDeque<Vec<Action>>,
    default: Option<Vec<Action>>,
    held: VecDeque<oneshot::Sender<()>>,
    closing: CancellationToken,
}

#[derive(Clone, Default)]
pub(super) struct Upstream(Arc<Mutex<State>>);

impl Upstream {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(super) fn unused_responses(&self) -> usize {
        self.state().script.len()
    }

    /// Runs the command `upstream`.
    pub(super) fn command(&self, arguments: &mut Arguments) {
        let (mut state, is_default) = (self.state(), arguments.flag("--always"));
        let mut actions = Vec::from_iter(arguments.flag("--hold").then_some(Action::Hold));
        match arguments.required().as_str() {
            "continue" => return drop(state.held.pop_front().expect("no response is held")),
            "close" => return mem::take(&mut state.closing).cancel(),
            "drop" => actions.push(Action::Close),
            "raw" => {
                let action = |part: Vec<u8>| if part == b"..." { Action::Hold } else { Action::Send(part) };
                actions.extend(arguments.0.drain(..).map(action).chain([Action::Close]));
            }
            status => {
                let line = format!("HTTP/1.1 {} Status", status.parse::<u16>().expect("expected a status"));
                actions.push(Action::Send(Message::from_arguments(String::new(), arguments).encode(&line)));
            }
        }
        if is_default {
            state.default = Some(actions);
        } else {
            state.script.push_back(actions);
        }
    }

    pub(super) async fn listen(self, listener: TcpListener, tasks: Tasks) {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            self.state().connections += 1;
            let (closing, serving) =
                (self.state().closing.clone(), self.clone().serve(Connection::new(stream)));
            tasks.spawn("upstream connection", ExitPolicy::Fine, async move {
                closing.run_until_cancelled(serving).await;
            });
        }
    }

    fn receive(&self, request: Message) -> Vec<Action> {
        let mut state = self.state();
        state.requests.push(request);
        let scripted = state.script.pop_front().or_else(|| state.default.clone());
        scripted.unwrap_or_else(|| vec![Action::Send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n".into())])
    }

    async fn serve(self, mut connection: Connection) -> Option<()> {
        loop {
            for action in self.receive(Message::read(&mut connection, true).await?) {
                match action {
                    Action::Send(bytes) => connection.write_all(&bytes).await.ok()?,
                    Action::Hold => {
                        let (hold, released) = oneshot::channel();
                        self.state().held.push_back(hold);
                        released.await.ok();
                    }
                    Action::Close => return None,
                }
            }
        }
    }
}
