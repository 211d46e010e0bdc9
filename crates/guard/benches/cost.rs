//! Benchmark of the guard's overhead.
//!
//! Run `cargo bench -p ringfence-guard --all-features`. See `docs/internals/performance.md`.
#![expect(clippy::print_stdout, reason = "the benchmark prints its results")]
use ringfence_testkit::guard_cost as measured;

fn main() {
    for cost in measured::in_memory() {
        println!("{:<56} p5 {:>9.2?}, p50 {:>9.2?}", cost.of, cost.twentieth, cost.half);
    }
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        for connections in [1, 16] {
            println!("PostgreSQL, {connections} connections:");
            let costs = measured::on_postgres(connections).await;
            let times = |time: std::time::Duration, first: std::time::Duration| {
                time.as_secs_f64() / first.as_secs_f64()
            };
            for cost in costs.all() {
                let (twentieth, half) =
                    (times(cost.twentieth, costs.baseline.twentieth), times(cost.half, costs.baseline.half));
                println!(
                    "  {:<64} p5 {:>9.2?} {twentieth:.2} x, p50 {:>9.2?} {half:.2} x",
                    cost.of, cost.twentieth, cost.half
                );
            }
        }
    });
}
