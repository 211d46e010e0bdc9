//! Request latency by stage, computed from server metrics taken before and after a load.
use std::{collections::BTreeMap, time::Duration};

/// Report labels and histogram names of the leader's stages, in processing order.
pub(crate) const STAGES: [(&str, &str); 7] = [
    ("decode", r#"ringfence_stage_seconds{stage="decode"}"#),
    ("queue", r#"ringfence_stage_seconds{stage="queue"}"#),
    ("log and apply", r#"ringfence_stage_seconds{stage="log"}"#),
    ("one fsync", "ringfence_log_fsync_seconds"),
    ("apply", r#"ringfence_stage_seconds{stage="apply"}"#),
    ("sign", r#"ringfence_stage_seconds{stage="sign"}"#),
    ("encode", r#"ringfence_stage_seconds{stage="encode"}"#),
];

/// Cumulative duration in seconds and observation count for each stage.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct StageMetrics(BTreeMap<&'static str, (f64, f64)>);

impl StageMetrics {
    /// Parses the output of `/metrics`.
    pub(crate) fn read(metrics: &str) -> Self {
        let value = |name: &str, suffix: &str| {
            let (name, labels) = name.split_at(name.find('{').unwrap_or(name.len()));
            let line = format!("{name}{suffix}{labels} ");
            metrics.lines().find_map(|text| text.strip_prefix(&line)?.trim().parse::<f64>().ok())
        };
        let both = |name| Some((value(name, "_sum")?, value(name, "_count")?));
        Self(STAGES.iter().filter_map(|(stage, name)| Some((*stage, both(name)?))).collect())
    }

    /// Returns the mean duration of a stage since the reading `before`.
    pub(crate) fn mean_since(&self, before: &Self, stage: &str) -> Option<Duration> {
        let (seconds, times) = self.0.get(stage)?;
        let (seconds_before, times_before) = before.0.get(stage).copied().unwrap_or_default();
        Duration::try_from_secs_f64((seconds - seconds_before) / (times - times_before)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mean_covers_only_observations_since_the_earlier_reading() {
        let metrics = |seconds, times| {
            format!(
                "# HELP ringfence_stage_seconds x\nringfence_stage_seconds_sum{{stage=\"sign\"}} {seconds}\n\
                 ringfence_stage_seconds_count{{stage=\"sign\"}} {times}\nringfence_log_fsync_seconds_sum 1\n"
            )
        };
        let (before, after) =
            (StageMetrics::read(&metrics(1.0, 10)), StageMetrics::read(&metrics(3.0, 1010)));
        assert_eq!(after.mean_since(&before, "sign"), Some(Duration::from_millis(2)));
        assert_eq!(after.mean_since(&after, "sign"), None, "nothing came since");
        assert_eq!(after.mean_since(&before, "one fsync"), None, "nobody says how many");
    }
}
