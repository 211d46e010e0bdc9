/** Repeats `work` in each task for that time, and returns `[count, seconds, CPU seconds]`. */
export async function runRound(work, atOnce, seconds) {
  let count = 0;
  const [startMs, startCpu] = [performance.now(), process.cpuUsage()];
  async function loop(_, task) {
    do {
      await work(task, atOnce);
      count++;
    } while (performance.now() < startMs + seconds * 1000);
  }
  await Promise.all(Array.from({ length: atOnce }, loop));

  const { user, system } = process.cpuUsage(startCpu);
  return [count, (performance.now() - startMs) / 1000, (user + system) / 1e6];
}
