"""The work of each job, which follows from the seed. The model carries it out, and the checker judges it."""

from dataclasses import dataclass
from random import Random

DISCOUNT_CENTS = 7
DELIVERY_UNITS = 5
SALE, KEEP = "sale", "keep"
NEEDS_APPROVAL = ("discount", "reprice", "remove")
# The number of products that a job chooses from. Consecutive jobs share most of them.
WINDOW = 5
# The products from this ID on sell all the time. Agents find them in lists.
FIRST_BUSY = 100_000


@dataclass(frozen=True)
class Task:
    """One change, named after the tool that makes it. Its reference is an argument of every such call.

    `discount` and `restock` add to what the model has read, so a repeated or stale write shows in the row.
    `label` puts a product on sale, and `remove` deletes it, unless a person has labelled it `keep`.
    `create` adds a product in any wording. The shop refuses every `purge`.
    `reprice` is the `discount` of a busy product, and `deliver` restocks two of those in one write.
    """

    reference: str
    tool: str
    product: int

    @property
    def products(self) -> range:
        return range(self.product, self.product + (2 if self.tool == "deliver" else 1))

    def is_needless(self, label: str | None) -> bool:
        """`label` is the product's, or `None` if the product has been deleted."""
        if self.tool == "create":
            return False
        return label is None or label in {"label": (SALE, KEEP), "remove": (KEEP,)}.get(self.tool, ())


@dataclass(frozen=True)
class Plan:
    job: str
    tasks: tuple[Task, ...]
    is_lazy: bool
    """The model gives up a task once it learns of a failed call."""
    waits_in_queue: bool
    """Celery continues the job after an approval. Otherwise, the orchestrator does."""
    catches_errors: bool
    """The tools return a text if the network fails. Otherwise they raise, as in the guide."""


def plan_of(seed: int, number: int) -> Plan:
    random, job = Random(f"{seed} plan {number}"), f"job-{number}"
    # These take turns, so that a short run has enough of each.
    tools = [("discount", "reprice", "deliver")[number % 3]]
    others = ["restock", "restock", "label", "label", "create", "remove", "purge"]
    tools += dict.fromkeys(random.sample(others, random.randint(1, 2)))
    random.shuffle(tools)

    *kept, removed = random.sample(range(number + 1, number + 1 + WINDOW), 3)
    busy = FIRST_BUSY + number + random.randrange(WINDOW)
    products = {"remove": removed, "reprice": busy, "deliver": busy}
    tasks = (Task(f"{job}/{tool}", tool, products.get(tool) or random.choice(kept)) for tool in tools)
    return Plan(job, tuple(tasks), random.random() < 0.25, number % 4 < 2, random.random() < 0.5)
