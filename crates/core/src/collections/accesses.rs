//! A count of the accesses to all maps, with which a test measures work without a clock. A release counts nothing.
#[cfg(feature = "planted")]
extern crate std;

#[cfg(feature = "planted")]
std::thread_local! {
    static ACCESSES: core::cell::Cell<u64> = const { core::cell::Cell::new(0) };
}

/// Counts a lookup, a change, or the visit of an entry.
#[inline]
pub(super) fn count() {
    #[cfg(feature = "planted")]
    ACCESSES.set(ACCESSES.get() + 1);
}

/// Returns the number of accesses on this thread so far.
#[cfg(feature = "planted")]
#[must_use]
pub fn map_accesses() -> u64 {
    ACCESSES.get()
}
