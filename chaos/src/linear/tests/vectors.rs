//! Third-party histories with known verdicts: an etcd register under partitions and a string key-value store.
use crate::linear::{
    Model, Operation, Verdict, by_key, check, check_each,
    model::{Register, RegisterCall, RegisterResponse},
};
use std::{collections::BTreeMap, fs, path::PathBuf, time::Duration};

fn vectors_dir() -> PathBuf {
    let vectors =
        std::env::var_os("RINGFENCE_VECTORS").expect("RINGFENCE_VECTORS names the folder with the vectors");
    PathBuf::from(vectors).join("porcupine")
}

/// Lists the files under `kind` and whether each is linearizable.
fn verdicts(kind: &str) -> Vec<(PathBuf, bool)> {
    let expected = fs::read_to_string(vectors_dir().join("expected.json")).unwrap();
    let expected: BTreeMap<String, BTreeMap<String, bool>> = serde_json::from_str(&expected).unwrap();
    expected["linearizable"]
        .iter()
        .filter(|(file, _)| file.starts_with(kind))
        .map(|(file, linearizable)| (vectors_dir().join("test_data").join(file), *linearizable))
        .collect()
}

/// Calls awaiting a response, by process. Line numbers serve as timestamps.
struct Pending<C, A> {
    open: BTreeMap<String, usize>,
    history: Vec<Operation<C, A>>,
}

impl<C, A> Pending<C, A> {
    const fn new() -> Self {
        Self { open: BTreeMap::new(), history: Vec::new() }
    }

    fn call(&mut self, process: &str, call: C, at: u64) {
        self.open.insert(process.to_owned(), self.history.len());
        self.history.push(Operation::unknown(call, at));
    }

    fn response(&mut self, process: &str, response: A, at: u64) {
        let operation = self.open.remove(process).expect("an answer follows a call");
        self.history[operation].completion = Some(crate::linear::Completion { response, at });
    }
}

type RegisterOperation = Operation<RegisterCall<u64>, RegisterResponse<u64>>;

/// Parses lines such as `INFO  jepsen.util - 3 :ok :cas [1 2]`, separated by spaces or tabs.
fn register_history(text: &str) -> Vec<RegisterOperation> {
    let mut pending = Pending::new();
    for (at, line) in (0..).zip(text.lines()) {
        let (_, event) = line.split_once(" - ").expect("a line of a log");
        let fields: Vec<_> = event.split_whitespace().collect();
        let [process, kind, what, values @ ..] = &fields[..] else { panic!("unknown line: {line}") };
        let number = |value: &&str| value.trim_matches(['[', ']']).parse().ok();
        let numbers: Vec<u64> = values.iter().filter_map(number).collect();
        match (*kind, *what) {
            (":invoke", ":read") => pending.call(process, RegisterCall::Read, at),
            (":invoke", ":write") => pending.call(process, RegisterCall::Write(numbers[0]), at),
            (":invoke", ":cas") => pending.call(process, RegisterCall::Swap(numbers[0], numbers[1]), at),
            (":ok", ":read") => {
                pending.response(process, RegisterResponse::Value(numbers.first().copied()), at);
            }
            (":ok", _) => pending.response(process, RegisterResponse::Done, at),
            (":fail", ":cas") => pending.response(process, RegisterResponse::Differs, at),
            // A timed-out read observed nothing, and a timed-out write may still take effect.
            (":fail" | ":info", _) => assert_eq!(*values, [":timed-out"]),
            _ => panic!("unknown line: {line}"),
        }
    }
    pending.history
}

#[test]
#[ignore = "needs RINGFENCE_VECTORS"]
fn recorded_register_histories_get_the_expected_verdicts() {
    let verdicts = verdicts("jepsen/");
    assert_eq!(verdicts.len(), 102);
    for (file, linearizable) in verdicts {
        let history = register_history(&fs::read_to_string(&file).unwrap());
        let verdict = check(&Register::default(), &history, Duration::from_secs(60));
        assert_eq!(matches!(verdict, Verdict::Linearizable), linearizable, "{}: {verdict:?}", file.display());
        assert_ne!(verdict, Verdict::Undecided, "{}", file.display());
    }
}

/// Model of one key in a string store that supports appends.
struct Text;

enum TextCall {
    Get,
    Put(String),
    Append(String),
}

impl Model for Text {
    type Call = (String, TextCall);
    type Response = String;
    type State = String;

    fn initial(&self) -> String {
        String::new()
    }

    fn step(&self, state: &String, (_, call): &Self::Call, response: Option<&String>) -> Option<String> {
        match call {
            TextCall::Get => response.is_none_or(|response| response == state).then(|| state.clone()),
            TextCall::Put(text) => Some(text.clone()),
            TextCall::Append(text) => Some(format!("{state}{text}")),
        }
    }
}

/// Parses lines such as `{:process 0, :type :ok, :f :get, :key "5", :value "x 0 0 y"}`.
fn text_history(text: &str) -> Vec<Operation<(String, TextCall), String>> {
    let mut pending = Pending::new();
    for (at, line) in (0..).zip(text.lines()) {
        let field = |name: &str| {
            let (_, rest) = line.split_once(&format!(":{name} ")).expect("every line has all fields");
            let end = rest.find(", :").unwrap_or(rest.len() - 1);
            rest[..end].trim_matches('"').to_owned()
        };
        let (process, value) = (field("process"), field("value"));
        match (field("type").as_str(), field("f").as_str()) {
            (":invoke", ":get") => pending.call(&process, (field("key"), TextCall::Get), at),
            (":invoke", ":put") => pending.call(&process, (field("key"), TextCall::Put(value)), at),
            (":invoke", ":append") => pending.call(&process, (field("key"), TextCall::Append(value)), at),
            (":ok", _) => pending.response(&process, value, at),
            _ => panic!("unknown line: {line}"),
        }
    }
    pending.history
}

/// Accepts an undecided result, because one history with 50 clients takes almost a minute in a debug build.
#[test]
#[ignore = "needs RINGFENCE_VECTORS"]
fn per_key_verdicts_are_correct_or_undecided() {
    let verdicts = verdicts("kv/");
    assert_eq!(verdicts.len(), 6);
    let mut decided = 0;
    for (file, linearizable) in verdicts {
        let history = text_history(&fs::read_to_string(&file).unwrap());
        let keys = by_key(history, |(key, _)| key.clone());
        let (verdict, key) = check_each(&Text, &keys, Duration::from_secs(2));
        if verdict != Verdict::Undecided {
            decided += 1;
            let found = verdict == Verdict::Linearizable;
            assert_eq!(found, linearizable, "{} at {key:?}", file.display());
        }
    }
    assert!(decided >= 4, "only {decided} were decided");
}
