//! A Raft connection with several requests in flight. The peer responds in order.
use super::{
    connection::{Connection, PeerError, transfer_time},
    frame::{self, Frames},
    message::{RaftRequest, RaftResponse},
};
use crate::tls::Stream;
use std::{collections::VecDeque, io, pin::Pin, time::Duration};
use tokio::{
    io::{AsyncWriteExt, BufReader, ReadHalf, WriteHalf},
    time::{Instant, Sleep, sleep},
};

/// Maximum number of requests without a response. A smaller window would add a round trip on a slow, busy link.
pub(crate) const WINDOW_REQUESTS: usize = 512;
/// No request is added while those without a response have this many bytes.
const WINDOW_BYTES: usize = 1 << 20;

/// A request without a response.
struct InFlight {
    bytes: usize,
    limit: Duration,
}

pub(crate) struct PipelinedConnection {
    address: String,
    responses: Frames<BufReader<ReadHalf<Stream>>>,
    output: Output,
    in_flight: VecDeque<InFlight>,
    /// The deadline of the oldest request. Its time starts with the response before it.
    deadline: Pin<Box<Sleep>>,
}

struct Output {
    writer: WriteHalf<Stream>,
    unsent: Vec<u8>,
}

impl Output {
    /// Sends the buffer, and returns only if that fails. Cancel safe.
    async fn send(&mut self) -> io::Result<RaftResponse> {
        while !self.unsent.is_empty() {
            match self.writer.write(&self.unsent).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => drop(self.unsent.drain(..written)),
            }
        }
        self.writer.flush().await?;
        std::future::pending().await
    }
}

impl From<Connection> for PipelinedConnection {
    fn from(connection: Connection) -> Self {
        Self {
            address: connection.address,
            responses: Frames::new(connection.reader),
            output: Output { writer: connection.writer, unsent: Vec::new() },
            in_flight: VecDeque::new(),
            deadline: Box::pin(sleep(Duration::ZERO)),
        }
    }
}

impl PipelinedConnection {
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether the window admits another request.
    pub(crate) fn has_room(&self) -> bool {
        self.in_flight.len() < WINDOW_REQUESTS
            && self.in_flight.iter().map(|request| request.bytes).sum::<usize>() < WINDOW_BYTES
    }

    /// Queues a request, which [`Self::response`] sends.
    pub(crate) fn push(&mut self, request: &RaftRequest, limit: Duration) -> Result<(), PeerError> {
        let before = self.output.unsent.len();
        frame::push(&mut self.output.unsent, request).map_err(|source| self.broken(source))?;
        self.in_flight.push_back(InFlight { bytes: self.output.unsent.len() - before, limit });
        if self.in_flight.len() == 1 {
            self.restart_deadline();
        }
        Ok(())
    }

    /// Returns the response to the oldest request. Without a request, it waits until the connection fails.
    ///
    /// Cancel safe. Discard the connection after an error.
    pub(crate) async fn response(&mut self) -> Result<RaftResponse, PeerError> {
        let response = tokio::select! {
            biased;
            failure = self.output.send() => failure,
            frame = self.responses.next() => frame.and_then(|frame| frame.ok_or(io::ErrorKind::UnexpectedEof.into())),
            () = &mut self.deadline, if !self.in_flight.is_empty() => Err(io::ErrorKind::TimedOut.into()),
        };
        let response = response.map_err(|source| self.broken(source))?;
        if self.in_flight.pop_front().is_none() {
            return Err(self.broken(io::Error::other("the peer sent a response without a request")));
        }
        self.restart_deadline();
        Ok(response)
    }

    fn restart_deadline(&mut self) {
        if let Some(oldest) = self.in_flight.front() {
            self.deadline.as_mut().reset(Instant::now() + oldest.limit + transfer_time(oldest.bytes));
        }
    }

    fn broken(&self, source: io::Error) -> PeerError {
        PeerError::Broken { address: self.address.clone(), source }
    }
}
