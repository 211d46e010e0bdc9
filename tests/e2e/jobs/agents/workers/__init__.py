"""A worker on each Python framework. sdk/typescript/test/agents/worker.js is that of the AI SDK."""
