//! A gauge of open streams, so that applications with a metrics recorder can alert when it reaches 0.
use metrics::{Gauge, gauge};

/// Counts one open stream until dropped.
#[derive(Debug)]
pub(super) struct StreamGauge(Gauge);

/// Returns the `ringfence_client_streams` gauge for a path, such as `/v1/fences` or `/v1/watch`.
fn open(path: &str) -> Gauge {
    let stream = path.split('?').next().unwrap_or_default().to_owned();
    gauge!("ringfence_client_streams", "stream" => stream)
}

impl StreamGauge {
    /// Registers the gauge so that it reports 0 before the stream connects.
    pub(super) fn expect(path: &str) {
        open(path).increment(0.0);
    }

    pub(super) fn new(path: &str) -> Self {
        let open = open(path);
        open.increment(1.0);
        Self(open)
    }
}

impl Drop for StreamGauge {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}
