// A node:test reporter for runners.py. It writes only at the end, so a process that crashes leaves no report.
export default async function* report(events) {
  const results = [];
  const path = [];
  for await (const { type, data } of events) {
    if (type === "test:start") path.splice(data.nesting, Infinity, data.name);
    if (type !== "test:pass" && type !== "test:fail") continue;
    const { error, type: kind } = data.details;
    // A suite has a result of its own only if it fails by itself, as in a hook.
    if (error ? error.failureType === "subtestsFailed" : data.skip || kind === "suite") continue;
    const test = [...path.slice(0, data.nesting), data.name].join(" > ");
    results.push({ test, error: error ? String(error.cause ?? error) : null });
  }
  yield JSON.stringify(results);
}
