//! A fake boot-time clock that follows tokio's timers and can also advance independently.
use ringfence_client::{BootInstant, Clock};
use std::{sync::Mutex, time::Duration};
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct FakeClock {
    start: Instant,
    suspended: Mutex<Duration>,
}

impl FakeClock {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), suspended: Mutex::new(Duration::from_secs(1000)) }
    }

    /// Simulates a system suspend: boot time advances but timers do not.
    pub(crate) fn suspend(&self, asleep: Duration) {
        *self.suspended.lock().unwrap() += asleep;
    }
}

impl Clock for FakeClock {
    fn now(&self) -> BootInstant {
        BootInstant::since_boot(self.start.elapsed()).plus(*self.suspended.lock().unwrap())
    }
}
