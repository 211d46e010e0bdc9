export const RunsPage = () => null, RunPage = () => null;
