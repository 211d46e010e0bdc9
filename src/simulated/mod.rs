//! Thread-local time, randomness and ordering for deterministic simulation in unit tests.
//!
//! A simulation is reproducible if it has no external inputs. Monotonic time is tokio's paused clock, which
//! advances only when all tasks are idle. Wall-clock time, IDs and election timeouts come from this module,
//! and work meant for other threads runs inline. Tests that do not call [`begin`] use real time and
//! randomness.
pub(crate) mod watch;

use rand::{
    RngExt, SeedableRng,
    distr::{Distribution, StandardUniform},
    rngs::StdRng,
};
use ringfence_protocol::Timestamp;
use std::{
    cell::RefCell,
    hash::{DefaultHasher, Hash, Hasher},
};
use tokio::time::Instant;

/// Wall-clock time at the start of a simulation, in Unix milliseconds.
const START_UNIX_MS: i64 = 1_800_000_000_000;

struct SimulationState {
    random: StdRng,
    begun: Instant,
    /// Offset applied to the wall clock, in milliseconds.
    wall_shift_ms: i64,
    trace: DefaultHasher,
}

thread_local! {
    static SIMULATED: RefCell<Option<SimulationState>> = const { RefCell::new(None) };
}

fn with<T>(look: impl FnOnce(&mut SimulationState) -> T) -> Option<T> {
    SIMULATED.with_borrow_mut(|simulated| simulated.as_mut().map(look))
}

/// Starts a simulation on this thread with `seed`. Call it within a runtime whose time is paused.
pub(crate) fn begin(seed: u64) {
    let simulated = SimulationState {
        random: StdRng::seed_from_u64(seed),
        begun: Instant::now(),
        wall_shift_ms: 0,
        trace: DefaultHasher::new(),
    };
    SIMULATED.set(Some(simulated));
}

/// Restores real time and randomness.
pub(crate) fn end() {
    SIMULATED.set(None);
}

/// Returns whether a simulation is active on this thread.
pub(crate) fn is_active() -> bool {
    with(|_| ()).is_some()
}

/// Returns the next random value, or `None` outside a simulation.
pub(crate) fn draw<T>() -> Option<T>
where
    StandardUniform: Distribution<T>,
{
    with(|simulated| simulated.random.random())
}

/// Returns a random number below `limit`.
pub(crate) fn below(limit: u64) -> u64 {
    draw::<u64>().map_or(0, |drawn| drawn % limit)
}

/// Adds an event and its time to the trace. Identical simulations have identical traces.
pub(crate) fn record_event(what: impl Hash) {
    let now = elapsed_ms();
    with(|simulated| (now, what).hash(&mut simulated.trace));
}

/// Returns the hash of the trace so far.
pub(crate) fn trace() -> u64 {
    with(|simulated| simulated.trace.finish()).unwrap_or(0)
}

/// Returns the elapsed simulated time, in milliseconds.
pub(crate) fn elapsed_ms() -> u64 {
    with(|simulated| simulated.begun.elapsed().as_millis())
        .map_or(0, |ms| u64::try_from(ms).unwrap_or(u64::MAX))
}

/// Returns the simulated wall-clock time.
pub(crate) fn wall() -> Option<Timestamp> {
    let now = START_UNIX_MS + i64::try_from(elapsed_ms()).unwrap_or(i64::MAX);
    with(|simulated| Timestamp::from_unix_ms(now.saturating_add(simulated.wall_shift_ms).unsigned_abs()))
}

/// Shifts the wall clock of all nodes forwards or backwards.
pub(crate) fn shift_wall(ms: i64) {
    with(|simulated| simulated.wall_shift_ms += ms);
}
