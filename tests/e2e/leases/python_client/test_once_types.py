"""The arguments and results of run-once functions."""

import enum
import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from ipaddress import IPv4Network
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypedDict, TypeVar
from uuid import UUID

import httpx
import pytest
import ringfence

from .support import SCOPE

pydantic = pytest.importorskip("pydantic")

T = TypeVar("T")
NOON = datetime(2026, 1, 2, 12, tzinfo=timezone.utc)  # noqa: UP017 (Python 3.10)
ID = UUID(int=7)


class Color(enum.Enum):
    RED = 1
    PAIR = (1, 2)


class Size(str, enum.Enum):  # noqa: UP042 (Python 3.10)
    LARGE = "large"


@dataclass(frozen=True)
class Refund:
    amount: Decimal


@dataclass(frozen=True)
class Charge:
    amount: Decimal


@dataclass(frozen=True)
class LateRefund(Refund):
    days: int = 1


@dataclass
class Page(Generic[T]):
    items: list[T]
    next: "Page[T] | None" = None


class Refunds(Page[Refund]):
    pass


@dataclass
class Doubled:
    number: int

    def __post_init__(self):
        self.number *= 2


class Point(NamedTuple):
    x: Decimal
    y: int


class Row(TypedDict):
    id: UUID
    tags: set[str]


class Order(pydantic.BaseModel):
    id: UUID = pydantic.Field(ID, alias="orderId")
    placed: pydantic.AwareDatetime = NOON
    remark: str | None = None
    payload: bytes = b"\xff"
    link: pydantic.HttpUrl | None = None
    hidden: int = pydantic.Field(0, exclude=True)
    lines: list[Refund] = pydantic.Field(default_factory=list)


class Envelope(pydantic.BaseModel, Generic[T], use_enum_values=True):
    content: T
    colors: list[Color]


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


@pytest.fixture
def once(run):
    """Share one lease, which keeps these many calls short."""
    with run.lease(SCOPE) as lease:
        yield functools.partial(lease.once, SCOPE, "add", slot="{slot}")


def taking(hint, calls):
    def add(slot, value):
        calls.append(value)

    add.__annotations__ = {} if hint is None else {"value": hint}
    return add


def returning(hint, value):
    def get(slot):
        return value

    get.__annotations__ = {} if hint is None else {"return": hint}
    return get


def test_different_arguments_never_count_as_the_same_call(client, once):
    pairs = [
        (Decimal, Decimal(5), Decimal(500)),
        (datetime, NOON, NOON.replace(tzinfo=None)),
        (UUID, ID, UUID(int=8)),
        (Color, Color.RED, Color.PAIR),
        (bytes, b"\xff", b"\xfe"),
        (int, 2**70, 2**70 + 1),
        (set[str], {"a", "b"}, {"a"}),
        (dict[UUID, list[Refund]], {ID: [Refund(Decimal(5))]}, {ID: [Refund(Decimal(6))]}),
        (Refund | Charge, Refund(Decimal(5)), Charge(Decimal(5))),
        (Refund, Refund(Decimal(5)), Charge(Decimal(5))),
        (None, Decimal(5), "5"),
        (None, Color.RED, 1),
        (None, {1}, [1]),
        (Order, Order(), Order(remark=None)),
        (Order, Order(hidden=1), Order(hidden=2)),
        (Login, Login(password="first-secret"), Login(password="second-secret")),
    ]
    for slot, (hint, first, second) in enumerate(pairs):
        calls = []
        add = once()(taking(hint, calls))
        add(slot, first)
        add(slot, first)
        with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
            add(slot, second)
        assert calls == [first]
    assert "first-secret" not in str(list(client.operations()))


def test_commands_are_plain_json(client, once):
    json = {"a": (1, 2.5), 3: None, True: Size.LARGE, "point": Point(1, 2)}
    cases = [
        (None, json, {"a": [1, 2.5], "3": None, "true": "large", "point": [1, 2]}),
        (Annotated[Decimal, "EUR"] | None, Decimal("5.10"), "5.10"),
        (list[datetime], [NOON], ["2026-01-02T12:00:00+00:00"]),
        (Row, {"id": ID, "tags": {"b", "a"}}, {"id": str(ID), "tags": ["a", "b"]}),
        (Order, Order(lines=[Refund(Decimal(5))]), {"lines": [{"amount": "5"}]}),
    ]
    for slot, (hint, value, _) in enumerate(cases):
        once()(taking(hint, []))(slot, value)
    once(command=lambda value, **_: value)(taking(None, []))("custom", Refund(Decimal(5)))
    expected = [{"slot": slot, "value": case[2]} for slot, case in enumerate(cases)]
    assert [operation["command"] for operation in client.operations()] == [*expected, {"amount": "5"}]


def test_argument_without_a_faithful_form_is_rejected(client, once):
    cycle = []
    cycle.append(cycle)
    values = [object(), [print], iter([1]), httpx.QueryParams("a=1&a=2"), {1: 0, "1": 0}, "\ud800", cycle]
    for value in [*values, {"$python": "Decimal", "value": "5"}]:
        with pytest.raises(ringfence.InvalidRequest, match=r"the argument value.*command="):
            once()(taking(None, []))("T-1", value)
    assert list(client.operations()) == []


def test_instance_is_part_of_the_call(client, once):
    @dataclass
    class Deployer:
        token: str

        @once()
        def decorated(self, slot):
            return "done"

        def plain(self, slot):
            return "done"

        __call__ = plain

    forms = [
        lambda instance: instance.decorated,
        lambda instance: once()(instance.plain),
        lambda instance: once()(instance),
        lambda instance: once()(functools.partial(Deployer.plain, instance)),
    ]
    for slot, form in enumerate(forms):
        assert form(Deployer("staging-secret"))(slot) == form(Deployer("staging-secret"))(slot) == "done"
        with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
            form(Deployer("production-secret"))(slot)
    assert "staging-secret" not in str(list(client.operations()))


def test_slot_is_the_same_in_every_process_and_python_version(once):
    class Kind(str, enum.Enum):  # noqa: UP042  # Its text changed in Python 3.11.
        FULL = "full"

    @dataclass
    class Reference:
        tags: set[str]

    calls = []
    refund = once()(lambda slot: calls.append(slot))
    assert (refund(Kind.FULL), refund("full"), len(calls)) == (None, None, 1)
    for slot in (Reference({"a", "b"}), [{"a", "b"}]):
        with pytest.raises(ringfence.InvalidRequest, match="one of its IDs"):
            refund(slot)


def test_instance_that_the_slot_names_stays_out_of_the_command(client, once):
    class Pager:
        def __init__(self, team):
            self.team, self.connection = team, object()

        @once(slot="{self.team}/{alert}")
        def page(self, alert):
            return self.team

    assert [Pager(team).page("A-1") for team in ("storage", "web", "storage")] == [
        "storage",
        "web",
        "storage",
    ]
    assert [operation["command"] for operation in client.operations()] == [{"alert": "A-1"}] * 2


def test_instance_without_attributes_stays_out_of_the_command(client, once):
    class Pager:
        @once()
        def page(self, slot):
            return "paged"

        @once(command=lambda self, slot: {"team": self.team})
        def page_team(self, slot):
            return self.team

    class OtherPager(Pager):
        pass

    pager = Pager()
    assert pager.page("T-1") == "paged"
    assert [operation["command"] for operation in client.operations()] == [{"slot": "T-1"}]
    with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
        OtherPager().page("T-1")
    pager.team = "storage"
    assert pager.page_team("T-2") == "storage"


def test_instance_that_is_not_a_value_needs_a_command(client, once):
    class Pager:
        def __init__(self, team):
            self.team, self.connection = team, object()

        @once()
        def page(self, slot):
            return self.team

    for page in (Pager("storage").page, once()(functools.partial(lambda connection, slot: "sent", object()))):
        with pytest.raises(ringfence.InvalidRequest, match=r"cannot identify the instance.*command="):
            page("T-1")
    assert list(client.operations()) == []


def test_value_that_its_own_method_changes_still_replays(once):
    @dataclass
    class Pager:
        team: str
        pages: int = 0

        @once()
        def page(self, slot):
            self.pages += 1
            return self.pages

    pager = Pager("storage")
    assert [pager.page(slot) for slot in "abab"] == [1, 2, 1, 2]
    pager.team = "web"
    with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
        pager.page("a")


def test_result_is_replayed_as_its_annotated_type(once):
    order = Order(
        orderId=ID, placed=NOON, remark=None, payload=b"\xfe", link="https://a.test/", hidden=1, lines=[]
    )
    cases = [
        *((type(each), each) for each in (Decimal("5.10"), NOON, date.min, time(1, 2), ID, b"\xff", 2**70)),
        *((type(each), each) for each in (Color.PAIR, Size.LARGE, Doubled(2), Point(Decimal(1), 2), order)),
        (
            tuple[timedelta, Path, IPv4Network],
            (-timedelta(microseconds=5), Path("a"), IPv4Network("10.0.0.0/8")),
        ),
        (dict[UUID, frozenset[Color]], {ID: frozenset([Color.RED])}),
        (Mapping[int, Sequence[Refund]], {1: [Refund(Decimal(5))]}),
        (Row, {"id": ID, "tags": {"a"}}),
        (Page[Refund], Page([Refund(Decimal(5))])),
        (Refunds, Refunds([Refund(Decimal(5))])),
        (pydantic.RootModel[list[UUID]], pydantic.RootModel[list[UUID]]([ID])),
        (Refund | Charge, Charge(Decimal(5))),
        (Refund | Size, Size.LARGE),
        (Refund | None, None),
        (Refund, LateRefund(Decimal(5))),
        ("list[Refund]", [Refund(Decimal(5))]),
        ("OnlyForTypeCheckers", {"a": 1.0}),
        (Literal["a", "b"], "a"),
        (pydantic.JsonValue, {"a": [None]}),
        (dict[str, Any], {"at": NOON, "total": Decimal(5), "ids": {ID}, "limit": float("inf")}),
        (None, Decimal(5)),
        (Order, "not an order"),
    ]
    for slot, (hint, value) in enumerate(cases):
        first, replay = (once()(returning(hint, each))(slot) for each in (value, "repeated"))
        assert first == replay == value and type(first) is type(replay) is type(value), hint
        assert repr(first) == repr(value) or isinstance(value, dict)


def test_generic_model_is_replayed(once):
    envelope = Envelope(content=Refund(Decimal(5)), colors=[Color.RED])
    get = once()(returning(Envelope[Refund], envelope))
    assert get("T-1") == get("T-1") == envelope


def test_result_that_cannot_be_replayed_is_returned_once(client, once):
    get = once()(returning(None, Refund(Decimal(5))))
    assert get("T-1") == Refund(Decimal(5))
    with pytest.raises(ringfence.Gone, match=r"return annotation does not name .*Refund"):
        get("T-1")
    assert once()(returning(str, "text"))("T-2") == "text"
    with pytest.raises(ringfence.Gone, match="does not match the return annotation"):
        once()(returning(Refund, None))("T-2")
    assert [operation["state"] for operation in client.operations()] == ["succeeded"] * 2


def test_unusable_annotation_or_option_is_rejected_when_decorating(once):
    @dataclass
    class Reply:
        responses: list[httpx.Response] = field(default_factory=list)

    for hint in (httpx.Response, Reply | None, Iterator[int], Callable[[], int], Login):
        with pytest.raises(ringfence.InvalidRequest, match="cannot be replayed"):
            once()(returning(hint, None))
    for options in ({"no_effect": "ValueError"}, {"approval_wait": -1}):
        with pytest.raises(ringfence.InvalidRequest):
            once(**options)


@pytest.mark.matrix_except("slot")
@pytest.mark.parametrize("option", ["slot", "expected_version", "business_key", "command"])
def test_an_async_option_is_rejected_instead_of_naming_the_call_after_its_coroutine(client, once, option):
    async def derive(slot):
        return slot

    with pytest.raises(ringfence.InvalidRequest, match="returned a coroutine"):
        once(**{option: derive})(returning(str, "text"))("T-1")
    assert list(client.operations()) == []


def test_an_argument_that_was_not_awaited_names_no_slot(once):
    async def next_ticket():
        return "T-1"

    with closing(next_ticket()) as ticket, pytest.raises(ringfence.InvalidRequest, match="not awaited"):
        once(command=lambda slot: None)(returning(str, "text"))(ticket)
