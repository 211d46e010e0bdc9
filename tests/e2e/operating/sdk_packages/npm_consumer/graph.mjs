// A run-once function that asks a person through LangGraph before it has its effect.
import { Annotation, Command, interrupt, isGraphInterrupt, MemorySaver, START, StateGraph } from "@langchain/langgraph";
import { Client } from "ringfence";

const options = { resource: "order/7", action: "refund", slot: "7", noEffect: isGraphInterrupt };
const refund = new Client().once(options, () => interrupt("refund?"));
const graph = new StateGraph(Annotation.Root({ decision: Annotation() }))
  .addNode("refund", async () => ({ decision: await refund() }))
  .addEdge(START, "refund")
  .compile({ checkpointer: new MemorySaver() });

const thread = { configurable: { thread_id: "1" } };
console.log((await graph.invoke({}, thread)).__interrupt__[0].value);
console.log((await graph.invoke(new Command({ resume: "yes" }), thread)).decision);
console.log(await refund());
