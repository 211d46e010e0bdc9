//! Benchmark of the guard's overhead.
//!
//! Run `cargo bench -p ringfence-guard --all-features`. With `-- router`, it only compares `GuardedRouter` with `Writer`.
//! See `docs/internals/performance.md`.
#![expect(clippy::print_stdout, reason = "the benchmark prints its results")]
mod router;

use ringfence_testkit::guard_cost as measured;
use tokio::runtime::Runtime;

fn main() {
    let runtime = Runtime::new().expect("a runtime");
    if !std::env::args().any(|argument| argument == "router") {
        print_costs(&runtime);
    }
    for router::Medians { caller, writer, router } in runtime.block_on(router::measure()) {
        let ratio = router.div_duration_f64(writer);
        println!(
            "p50 of a write by {caller}: `Writer` {writer:.2?}, `GuardedRouter` {router:.2?} {ratio:.3} x"
        );
    }
}

fn print_costs(runtime: &Runtime) {
    for cost in measured::in_memory() {
        println!("{:<56} p5 {:>9.2?}, p50 {:>9.2?}", cost.of, cost.twentieth, cost.half);
    }
    runtime.block_on(async {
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
