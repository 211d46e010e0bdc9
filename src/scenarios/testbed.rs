//! The state of one scenario, and the commands that change or inspect it.
use super::{
    arguments::{Arguments, contains, text},
    cluster::{Fault, Link, Node},
    message::{Message, printable},
    requests::PendingRequest,
    script::Script,
    upstream::Upstream,
    variables::Variables,
};
use crate::tasks::{ExitPolicy, Tasks};
use futures_util::FutureExt;
use ringfence_client::Client;
use ringfence_gateway::Server;
use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    mem,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpSocket},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

/// A command ends once no request or response has arrived for this long.
const QUIET: Duration = Duration::from_millis(40);
const CONFIG_FILE: &str = "gateway.toml";

pub(super) struct Replica {
    pub(super) address: String,
    link: Arc<Link>,
    stop: CancellationToken,
}

pub(super) struct Testbed {
    pub(super) node: Node,
    pub(super) tenant: String,
    pub(super) variables: Variables,
    pub(super) credentials: BTreeMap<String, String>,
    pub(super) pending: Vec<PendingRequest>,
    directory: PathBuf,
    tasks: Tasks,
    upstream: Upstream,
    /// A socket that keeps its port but does not listen.
    _closed_port: TcpSocket,
    replicas: BTreeMap<String, Replica>,
    macros: BTreeMap<String, Vec<String>>,
    reported_requests: usize,
    last_response: Message,
    summarize: fn(&Message) -> String,
    output: Vec<String>,
}

impl Testbed {
    pub(super) async fn new(node: &Node, parent: &Path, tenant: &str) -> Self {
        let (directory, tasks) = (parent.join(tenant), Tasks::new(CancellationToken::new()));
        fs::create_dir(&directory).unwrap();
        let (listener, closed) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpSocket::new_v4().unwrap());
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (mut variables, upstream) = (Variables::default(), Upstream::default());
        variables.alias("upstream", &listener.local_addr().unwrap().to_string());
        variables.alias("unreachable", &closed.local_addr().unwrap().to_string());
        tasks.spawn("upstream", ExitPolicy::Fine, upstream.clone().listen(listener, tasks.clone()));
        Self {
            node: node.clone(),
            tenant: tenant.to_owned(),
            variables,
            credentials: BTreeMap::new(),
            pending: Vec::new(),
            directory,
            tasks,
            upstream,
            _closed_port: closed,
            replicas: BTreeMap::new(),
            macros: BTreeMap::new(),
            reported_requests: 0,
            last_response: Message::default(),
            summarize: Message::summary,
            output: Vec::new(),
        }
    }

    /// Runs one step of a script, and returns its output.
    pub(super) async fn step(&mut self, command: &str, block: &[String]) -> Vec<String> {
        if let Some(name) = command.strip_prefix("define ") {
            self.macros.insert(name.to_owned(), block.to_vec());
        } else {
            let mut arguments = self.parse(command, &[]);
            arguments.0.extend((!block.is_empty()).then(|| self.variables.expand(&block.join("\n"), &[])));
            self.execute(arguments).await;
        }
        mem::take(&mut self.output)
    }

    /// Describes what a scenario has left open at its end.
    pub(super) fn unfinished(&self) -> Vec<String> {
        let unused = self.upstream.unused_responses();
        let waiting = self.pending.iter().map(|request| format!("{} is still waiting", request.actor));
        waiting.chain((unused > 0).then(|| format!("unused responses: {unused}"))).collect()
    }

    fn parse(&self, command: &str, parameters: &[Vec<u8>]) -> Arguments {
        let words = shlex::split(command).expect("a quotation is not closed");
        let expand = |word: &String| match word.strip_prefix("${").and_then(|it| it.strip_suffix("..}")) {
            Some(first) if let Ok(first) = first.parse::<usize>() => parameters[first - 1..].to_vec(),
            _ => vec![self.variables.expand(word, parameters)],
        };
        Arguments(words.iter().flat_map(expand).collect())
    }

    fn print(&mut self, line: &str) {
        self.output.push(self.variables.abbreviate(line));
    }

    async fn execute(&mut self, mut arguments: Arguments) {
        let verb = arguments.required();
        match verb.as_str() {
            "let" => self.variables.set(&arguments.required(), arguments.optional().unwrap()),
            "file" => self.write_file(&arguments.required(), &arguments.optional().unwrap()),
            "run" => self.create_run(&arguments.required(), &mut arguments).await,
            "include" => {
                for step in Script::read(&super::directory().join(arguments.required())).setup {
                    self.output = Box::pin(self.step(&step.command, &step.block)).await;
                }
            }
            "brief" => self.summarize = Message::brief_summary,
            "upstream" if arguments.0.iter().any(|word| word == b"--when") => {
                self.upstream.command(&mut arguments);
            }
            "configure" => self.configure(),
            "connections" => {
                let count = self.upstream.state().connections;
                self.print(&count.to_string());
            }
            "show" | "save" | "contains" => self.inspect(&verb, &mut arguments),
            name if self.macros.contains_key(name) => {
                let parameters = mem::take(&mut arguments.0);
                for command in self.macros[name].clone() {
                    Box::pin(self.execute(self.parse(&command, &parameters))).await;
                }
            }
            _ => self.act(&verb, &mut arguments).await,
        }
        assert!(arguments.0.is_empty(), "unexpected arguments: {:?}", arguments.rest());
    }

    /// Runs a command that can cause requests or responses, and reports them.
    async fn act(&mut self, verb: &str, arguments: &mut Arguments) {
        match verb {
            "wait" => sleep(humantime::parse_duration(&arguments.required()).unwrap()).await,
            "age" => super::unpaced(self.node.single().age(arguments.required().parse().unwrap())).await,
            "restart" => self.node.restart().await,
            "upstream" => self.upstream.command(arguments),
            "disconnect" => {
                let actor = arguments.required();
                let index = self.pending.iter().position(|request| request.actor == actor);
                self.pending.remove(index.expect("the client is not waiting"));
            }
            "stop" => self.replica(arguments.option("--at")).await.stop.cancel(),
            "link" => {
                let link = &self.replica(arguments.option("--at")).await.link;
                let fault = match arguments.required().as_str() {
                    "loses-requests" => Some(Fault::LoseRequests),
                    "loses-responses" => Some(Fault::LoseResponses),
                    "works" => None,
                    other => panic!("`{other}` is not a state of a link"),
                };
                *link.fault.lock().unwrap() = fault.map(|fault| (fault, arguments.rest().concat()));
            }
            actor => self.request(actor, arguments).await,
        }
        self.wait_until_quiet().await;
        self.report();
    }

    async fn wait_until_quiet(&self) {
        let events = || {
            let responses = self.pending.iter().filter(|request| request.response.is_finished()).count();
            responses + self.upstream.state().received
        };
        let mut seen = None;
        while seen.replace(events()) != seen {
            sleep(QUIET).await;
        }
    }

    /// Responses are listed in the order of their requests, so that the output does not depend on scheduling.
    fn report(&mut self) {
        let requests = self.upstream.state().requests[self.reported_requests..].to_vec();
        self.reported_requests += requests.len();
        for request in requests {
            self.print(&format!("upstream <- {}", (self.summarize)(&request)));
        }
        let finished: Vec<_> =
            self.pending.extract_if(.., |request| request.response.is_finished()).collect();
        for PendingRequest { actor, is_for_cluster, response } in finished {
            let response = tokio::task::unconstrained(response).now_or_never().unwrap().unwrap();
            let response =
                response.unwrap_or_else(|| Message { start: "no response".to_owned(), ..Message::default() });
            if !is_for_cluster {
                self.print(&format!("{actor} <- {}", (self.summarize)(&response)));
            } else if !response.start.starts_with('2') {
                let code = response.select("/error").unwrap_or_default();
                self.print(&format!("{actor} <- {} {}", response.start, text(&code)));
            }
            self.last_response = response;
        }
    }

    fn inspect(&mut self, verb: &str, arguments: &mut Arguments) {
        let number = arguments.option("--request").map(|number| number.parse().unwrap());
        let message = match number.or(arguments.flag("--sent").then_some(self.reported_requests)) {
            Some(number) => self.upstream.state().requests[number - 1].clone(),
            None => self.last_response.clone(),
        };
        let select = |selector: String| message.select(&selector).expect("the message has no such part");
        match verb {
            "save" => self.variables.set(&arguments.required(), select(arguments.required())),
            "contains" => {
                let (whole, part) = (select(arguments.required()), arguments.optional().unwrap());
                self.print(if contains(&whole, &part) { "yes" } else { "no" });
            }
            _ => {
                for selector in arguments.rest() {
                    let value = message.select(&selector).map_or("(absent)".to_owned(), |it| printable(&it));
                    self.print(&format!("{selector}: {value}"));
                }
            }
        }
    }

    fn write_file(&self, name: &str, content: &[u8]) {
        fs::write(self.directory.join(name), content).unwrap();
        fs::set_permissions(self.directory.join(name), Permissions::from_mode(0o600)).unwrap();
    }

    fn configure(&self) {
        let name = text(&self.variables.expand("config/${config}.toml", &[]));
        let template = fs::read_to_string(super::directory().join(name)).unwrap();
        let config = self.variables.expand(&format!("listen = \"127.0.0.1:0\"\n{template}"), &[]);
        self.write_file(CONFIG_FILE, &config);
    }

    /// Returns a gateway replica, which is started on first use.
    pub(super) async fn replica(&mut self, number: Option<String>) -> &Replica {
        let name = format!("gateway{}", number.as_deref().unwrap_or("1"));
        if !self.replicas.contains_key(&name) {
            self.configure();
            let link = Arc::new(Link { node: self.node.clone(), fault: Mutex::default() });
            let token = self.token("gateway").await;
            let client = Client::builder().node("http://node.test").token(&token).transport(link.clone());
            let server = Server::bind(&self.directory.join(CONFIG_FILE), client.build().unwrap()).await;
            let server = server.unwrap_or_else(|error| panic!("failed to start the gateway: {error}"));
            let (address, stop) = (server.url().replace("http://", ""), CancellationToken::new());
            self.variables.alias(&name, &address);
            self.tasks.spawn("gateway", ExitPolicy::Fine, server.run(stop.clone()));
            self.replicas.insert(name.clone(), Replica { address, link, stop });
        }
        &self.replicas[&name]
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        self.tasks.stop().cancel();
        // A write that is still in progress must not be resent to a port that another test may get next.
        for replica in self.replicas.values() {
            *replica.link.fault.lock().unwrap() = Some((Fault::LoseRequests, String::new()));
        }
    }
}
