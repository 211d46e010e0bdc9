const GOAL = 2;

function median(values) {
  const sorted = values.toSorted((a, b) => a - b);
  return (sorted[(sorted.length - 1) >> 1] + sorted[sorted.length >> 1]) / 2;
}

function summaryOf(values) {
  return `${median(values).toFixed(2)} (${Math.min(...values).toFixed(2)} to ${Math.max(...values).toFixed(2)})`;
}

/** Prints the results of one load. Each round maps a system's name to its measurement. */
export function report(atOnce, rounds) {
  const names = Object.keys(rounds[0]);
  console.log(`\n## ${atOnce} at a time\n`);
  console.log("| System | Jobs checked | Jobs/s | Worker CPU, ms/job | Node CPU, ms/job |");
  console.log("| --- | ---: | ---: | ---: | ---: |");
  for (const name of names) {
    const values = (figure) => rounds.map((round) => round[name][figure]);
    const medians = ["rate", "workerMs", "nodesMs"].map((figure) => median(values(figure)).toFixed(1));
    console.log(`| ${name} | ${values("jobs").reduce((a, b) => a + b)} | ${medians.join(" | ")} |`);
  }

  console.log();
  for (const name of names.filter((each) => each !== "ringfence")) {
    const ratios = (figure) => rounds.map((round) => round.ringfence[figure] / round[name][figure]);
    const line = `- ringfence / ${name}: rate ${summaryOf(ratios("rate"))}, worker CPU ${summaryOf(ratios("workerMs"))}`;
    const verdict = median(ratios("rate")) >= GOAL ? "met" : "missed";
    console.log(name === "Restate" ? `${line}; the rate's goal of ${GOAL} is ${verdict}` : line);
  }
}
