//! Mutation fuzzing for parsers of untrusted input. A parser may reject an input or decode it faithfully, but
//! must not panic, hang or trust a length field.
//!
//! Each test runs for `RINGFENCE_FUZZ_SECONDS` (default: 1). A failure prints the minimal failing
//! input.
use proptest::{
    prelude::*,
    test_runner::{TestCaseResult, TestRunner},
};
use std::{
    fs,
    io::{self, Write as _},
    time::{Duration, Instant},
};

/// Time limit per input, with a margin for busy machines.
const WAIT_LIMIT: Duration = Duration::from_secs(5);
/// Limit on the growth of peak memory during a test, far below what a 32-bit length could request.
const MEMORY_KIB: u64 = 1 << 20;

#[derive(Debug, Clone)]
enum Change {
    Flip(prop::sample::Index, u8),
    Put(prop::sample::Index, u8),
    Insert(prop::sample::Index, Vec<u8>),
    Remove(prop::sample::Index, usize),
    Repeat(prop::sample::Index, usize),
    Cut(prop::sample::Index),
}

impl Change {
    fn make(&self, bytes: &mut Vec<u8>) {
        let at = |index: &prop::sample::Index| index.index(bytes.len() + 1);
        match self {
            Self::Flip(index, bit) => {
                let at = at(index);
                bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << bit);
            }
            Self::Put(index, new) => {
                let at = at(index);
                bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte = *new);
            }
            Self::Insert(index, more) => {
                let at = at(index);
                bytes.splice(at..at, more.iter().copied());
            }
            Self::Remove(index, count) => {
                let at = at(index);
                bytes.drain(at..bytes.len().min(at + count));
            }
            Self::Repeat(index, count) => {
                let at = at(index);
                let again = bytes[at..bytes.len().min(at + count)].to_vec();
                bytes.splice(at..at, again);
            }
            Self::Cut(index) => bytes.truncate(at(index)),
        }
    }
}

/// Generates bytes, favouring those that are significant in many formats.
fn telling() -> impl Strategy<Value = u8> {
    prop_oneof![
        any::<u8>(),
        prop::sample::select(vec![0, 1, 0x7f, 0x80, 0xff]),
        prop::sample::select(b"\"\\/*.,:;{}[]=-0 \t\n".to_vec()),
    ]
}

fn change() -> impl Strategy<Value = Change> {
    let index = any::<prop::sample::Index>;
    prop_oneof![
        (index(), 0..8_u8).prop_map(|(index, bit)| Change::Flip(index, bit)),
        (index(), telling()).prop_map(|(index, byte)| Change::Put(index, byte)),
        (index(), prop::collection::vec(telling(), 1..12))
            .prop_map(|(index, more)| Change::Insert(index, more)),
        (index(), 1..20_usize).prop_map(|(index, count)| Change::Remove(index, count)),
        (index(), 1..40_usize).prop_map(|(index, count)| Change::Repeat(index, count)),
        index().prop_map(Change::Cut),
    ]
}

/// Picks a valid input and usually applies a few mutations.
pub fn mutated(valid: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let changes = prop::collection::vec(change(), 0..5);
    (prop::sample::select(valid), changes).prop_map(|(mut bytes, changes)| {
        changes.iter().for_each(|change| change.make(&mut bytes));
        bytes
    })
}

fn seconds() -> Duration {
    let seconds = std::env::var("RINGFENCE_FUZZ_SECONDS").ok();
    Duration::from_secs(seconds.map_or(1, |text| text.parse().expect("RINGFENCE_FUZZ_SECONDS is a number")))
}

/// Returns the peak virtual memory of the process in KiB.
fn asked_kib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmPeak:"));
    line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok()).unwrap_or(0)
}

/// Fuzzes until the time limit. `read` returns whether it accepted the input, and must accept some inputs but
/// not all.
pub fn try_for_a_while<T: std::fmt::Debug>(
    inputs: &impl Strategy<Value = T>,
    read: impl Fn(T) -> Result<bool, TestCaseError>,
) {
    let (start, memory) = (Instant::now(), asked_kib());
    let (tried, taken) = (std::cell::Cell::new(0_u64), std::cell::Cell::new(0_u64));
    let test = |input| -> TestCaseResult {
        let begun = Instant::now();
        let is_taken = read(input)?;
        prop_assert!(begun.elapsed() < WAIT_LIMIT, "it took {:?}", begun.elapsed());
        tried.set(tried.get() + 1);
        taken.set(taken.get() + u64::from(is_taken));
        Ok(())
    };
    while start.elapsed() < seconds() {
        let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(256) };
        let outcome = TestRunner::new(config).run(inputs, test);
        outcome.unwrap_or_else(|failure| panic!("after {} inputs: {failure}", tried.get()));
    }
    let more = asked_kib().saturating_sub(memory);
    assert!(more < MEMORY_KIB, "{more} KiB more than before were asked for");
    let (tried, taken) = (tried.get(), taken.get());
    writeln!(io::stdout(), "{taken} of {tried} inputs were taken")
        .expect("the test's output can be written to");
    assert!(taken > 0 && taken < tried, "{taken} of {tried} were taken");
}
