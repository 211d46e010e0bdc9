"""A soak test in which agents' jobs and people share a protected shop. See docs/internals/chaos.md.

The model is a seeded script, which starts each attempt from the top and knows only its conversation. In a
quarter of the jobs, it gives up after a failure. Every route checks read positions. The approver takes up to
five seconds, and sometimes denies a request or lets it expire. Some products sell all the time, and their
price's route disregards the stock as an independent column.

Workers, the shop, the orchestrator and the cluster's three nodes are killed and frozen, but only one node at
a time. The shop's database crashes while an approval waits. Of the requests to the shop, and from the workers
and the orchestrator to the cluster, 9% lose their request or response. After every eighth fault,
`ringfence freeze` stops all agents for six seconds, and a worker is killed meanwhile.
"""
