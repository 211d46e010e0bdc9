//! Differential tests on small random histories against stateright, which uses an independent search and
//! model.
use crate::linear::{
    Operation, Verdict, check,
    model::{Register, RegisterCall, RegisterResponse},
};
use proptest::prelude::*;
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};
use std::{cell::Cell, time::Duration};

#[derive(Clone)]
struct ReferenceRegister(Option<u8>);

impl SequentialSpec for ReferenceRegister {
    type Op = RegisterCall<u8>;
    type Ret = RegisterResponse<u8>;

    fn invoke(&mut self, call: &Self::Op) -> Self::Ret {
        match *call {
            RegisterCall::Read => RegisterResponse::Value(self.0),
            RegisterCall::Write(value) => {
                self.0 = Some(value);
                RegisterResponse::Done
            }
            RegisterCall::Swap(from, to) => {
                let swaps = self.0 == Some(from);
                self.0 = if swaps { Some(to) } else { self.0 };
                if swaps { RegisterResponse::Done } else { RegisterResponse::Differs }
            }
        }
    }
}

/// A thread's next action: a call if it has none pending, otherwise a response or a permanent hang.
#[derive(Debug, Clone)]
struct ThreadStep {
    thread: usize,
    call: RegisterCall<u8>,
    read: Option<u8>,
    swapped: bool,
    silent: bool,
}

fn turns() -> impl Strategy<Value = Vec<ThreadStep>> {
    let value = || 0..3_u8;
    let call = prop_oneof![
        3 => Just(RegisterCall::Read),
        2 => value().prop_map(RegisterCall::Write),
        2 => (value(), value()).prop_map(|(from, to)| RegisterCall::Swap(from, to)),
    ];
    let read = prop_oneof![1 => Just(None), 6 => value().prop_map(Some)];
    let turn = (0..4_usize, call, read, any::<bool>(), prop::bool::weighted(0.1));
    let turn = turn.prop_map(|(thread, call, read, swapped, silent)| ThreadStep {
        thread,
        call,
        read,
        swapped,
        silent,
    });
    prop::collection::vec(turn, 0..20)
}

fn response(turn: &ThreadStep, call: &RegisterCall<u8>) -> RegisterResponse<u8> {
    match call {
        RegisterCall::Read => RegisterResponse::Value(turn.read),
        RegisterCall::Swap(..) if !turn.swapped => RegisterResponse::Differs,
        RegisterCall::Write(_) | RegisterCall::Swap(..) => RegisterResponse::Done,
    }
}

type History = Vec<Operation<RegisterCall<u8>, RegisterResponse<u8>>>;

/// Builds the same history for both checkers.
fn build_histories(turns: &[ThreadStep]) -> (History, LinearizabilityTester<usize, ReferenceRegister>) {
    let (mut ours, mut theirs) = (History::new(), LinearizabilityTester::new(ReferenceRegister(None)));
    let mut open: [Option<usize>; 4] = [None; 4];
    let mut silent = [false; 4];
    for (at, turn) in (0..).zip(turns) {
        let thread = turn.thread;
        if silent[thread] {
            continue;
        }
        let Some(operation) = open[thread] else {
            theirs.on_invoke(thread, turn.call.clone()).unwrap();
            open[thread] = Some(ours.len());
            ours.push(Operation::unknown(turn.call.clone(), at));
            continue;
        };
        if turn.silent {
            silent[thread] = true;
            continue;
        }
        let response = response(turn, &ours[operation].call);
        theirs.on_return(thread, response.clone()).unwrap();
        ours[operation].completion = Some(crate::linear::Completion { response, at });
        open[thread] = None;
    }
    (ours, theirs)
}

#[test]
fn verdicts_on_random_histories_match_stateright() {
    let (linearizable, violated) = (Cell::new(0), Cell::new(0));
    let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig::with_cases(4000));
    let agree = |turns: Vec<ThreadStep>| {
        let (ours, theirs) = build_histories(&turns);
        let verdict = check(&Register::default(), &ours, Duration::from_secs(10));
        let count = if verdict == Verdict::Linearizable { &linearizable } else { &violated };
        count.set(count.get() + 1);
        prop_assert_eq!(verdict == Verdict::Linearizable, theirs.is_consistent());
        prop_assert!(verdict != Verdict::Undecided);
        Ok(())
    };
    runner.run(&turns(), agree).unwrap();
    let seen = (linearizable.get(), violated.get());
    assert!(seen.0 > 400 && seen.1 > 400, "nearly all histories had the same verdict: {seen:?}");
}
