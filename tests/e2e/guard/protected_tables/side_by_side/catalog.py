"""The tables, routes, handlers and disturbances of which a history consists.

SQL and scopes are format strings. `{table}` and `{prefix}` name the episode's table and its resources.
`{row}` and `{next}` are the IDs of rows that no other episode uses, and `{new}` has no row yet.
"""

from dataclasses import dataclass, replace

from guard.sql.support import Json

from ..support import MAINTAIN

COLUMNS = "id integer PRIMARY KEY, price integer DEFAULT 10, quantity integer DEFAULT 5, updated integer"
# More rows than a write locks or lists one by one. All episodes share them.
MANY = "id BETWEEN 90001 AND 90070"
# Enough rows that a person's statement is recorded at once.
BULK, BULK_IDS = "id BETWEEN 90001 AND 90300", "generate_series(90001, 90300)"
LATER_PARTITIONS = 100_000
SHOP = f"""
    CREATE TABLE notes ({COLUMNS}); CREATE TABLE products ({COLUMNS}); CREATE TABLE logs ({COLUMNS});
    CREATE TABLE sessions ({COLUMNS}); CREATE TABLE scratch (price integer);
    CREATE TABLE events ({COLUMNS}) PARTITION BY RANGE (id);
    CREATE TABLE first_events PARTITION OF events FOR VALUES FROM (0) TO ({LATER_PARTITIONS});
    CREATE TABLE parts (id integer PRIMARY KEY, product integer REFERENCES products ON DELETE CASCADE,
        shelf integer DEFAULT 0);
    CREATE TABLE offers (id integer PRIMARY KEY, product integer REFERENCES products ON DELETE CASCADE);
    CREATE TABLE labels (product integer);
    CREATE INDEX ON labels (product); CREATE INDEX ON parts (product);

    INSERT INTO notes SELECT 10 * episode + place FROM generate_series(1, {{episodes}}) AS episode,
        generate_series(1, 2) AS place UNION ALL SELECT generate_series(90001, 91000);
    INSERT INTO products TABLE notes; INSERT INTO events TABLE notes;
    INSERT INTO logs TABLE notes; INSERT INTO sessions TABLE notes;
    INSERT INTO parts SELECT id, id / 10 * 10 + 1 FROM notes WHERE id < 90000;
    INSERT INTO offers SELECT id, id FROM notes WHERE id % 10 = 1 AND id < 90000;

    CREATE FUNCTION write_log() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN UPDATE logs SET price = price + 1 WHERE id = NEW.id; RETURN NULL; END';
    SELECT ringfence.exclude('sessions');"""
PREFIXES = {"notes": "note", "products": "product", "events": "event"}
PROTECT = {
    "notes": "SELECT ringfence.protect('notes', 'note/{id}')",
    "events": "SELECT ringfence.protect('events', 'event/{id}')",
    "parts": "SELECT ringfence.protect('parts', 'product/{product}')",
    "labels": "SELECT ringfence.protect('labels', 'product/{product}')",
    "offers": "SELECT ringfence.protect('offers', 'offer/{id}')",
    "products": "SELECT ringfence.protect('products', 'product/{id}', '{updated}', '{quantity}', '{price}')",
}

# Each value is new, so that a lost change shows in the rows.
EDIT = "UPDATE {table} SET price = {value} WHERE id = {row}"
EDIT_NEXT = "UPDATE {table} SET price = {value} WHERE id = {next}"
EDIT_MANY = f"{EDIT} OR {MANY}"
KEEP = "UPDATE {table} SET price = price WHERE id = {row}"
SELL = "UPDATE {table} SET quantity = {value} WHERE id = {row}"
TOUCH = "UPDATE {table} SET updated = {value} WHERE id = {row}"
INSERT = "INSERT INTO {table} VALUES ({new}, {value})"
DELETE = "DELETE FROM {table} WHERE id = {row}"
REPLACE = DELETE + "; INSERT INTO {table} VALUES ({row}, {value})"
UPSERT = "INSERT INTO {table} VALUES ({row}), ({new}) ON CONFLICT (id) DO UPDATE SET price = {value}"
RENUMBER = "UPDATE {table} SET id = {new} WHERE id = {next}"
EDIT_PART = "UPDATE parts SET shelf = {value} WHERE id = {row}"
EDIT_OTHER_PART = "UPDATE parts SET shelf = {value} WHERE id = {next}"
EDIT_PARTS = "UPDATE parts SET shelf = {value} WHERE product = {row}"
MOVE_PART = "UPDATE parts SET product = {next} WHERE id = {next}"
EDIT_LOG = "UPDATE logs SET price = {value} WHERE id = {row}"
DISABLE, ENABLE = "ALTER TABLE {table} DISABLE TRIGGER USER", "ALTER TABLE {table} ENABLE TRIGGER USER"

# The steps of a handler that are not SQL.
COMMIT, NEST, DECLINE, DECLINE_NESTED = "commit", "nest", "decline", "decline nested"
HANDLERS = {
    "edit": [EDIT],
    "edit twice": [EDIT, EDIT],
    "nothing": ["SELECT"],
    "keep the values": [KEEP],
    "decline": [EDIT, DECLINE],
    "edit the next row": [EDIT_NEXT],
    "edit two rows": [EDIT, EDIT_NEXT],
    "edit many rows": [EDIT_MANY],
    "edit the next row first": [EDIT_NEXT, EDIT],
    "edit very many rows": [f"{EDIT} OR {BULK}"],
    "edit and keep the next row": [EDIT, KEEP.replace("{row}", "{next}")],
    "edit and delete": [EDIT, DELETE],
    "edit and touch": [EDIT, TOUCH],
    "edit and sell": [EDIT, SELL],
    "edit and add a label": [EDIT, "INSERT INTO labels VALUES ({row})"],
    "edit without triggers": [EDIT, f"{DISABLE}; {EDIT_NEXT}; {ENABLE}"],
    "make constraints immediate": ["SET CONSTRAINTS ALL IMMEDIATE", EDIT, EDIT_NEXT],
    "reset all settings": [EDIT, "RESET ALL"],
    "sell": [SELL],
    "sell and edit": [SELL, EDIT],
    "touch": [TOUCH],
    "insert": [INSERT],
    "insert and edit": [INSERT, "UPDATE {table} SET price = 1 WHERE id = {new}"],
    "upsert": [UPSERT],
    "delete": [DELETE],
    "replace": [REPLACE],
    "renumber": [RENUMBER],
    "edit a part": [EDIT_PART],
    "edit with its parts": [EDIT, EDIT_PARTS],
    "add a part": ["INSERT INTO parts VALUES ({new}, {row})"],
    "move a part": [MOVE_PART],
    "add a part without a parent": [EDIT, "INSERT INTO parts VALUES ({new}, NULL)"],
    "edit a log": [EDIT, EDIT_LOG],
    "edit only a log": [EDIT_LOG],
    "add a log": [EDIT, "INSERT INTO logs VALUES ({new})"],
    "edit a session": [EDIT, "UPDATE sessions SET price = {value} WHERE id = {row}"],
    "edit a new table": [EDIT, "UPDATE newcomer SET price = {value}"],
    "truncate a protected table": [EDIT, "TRUNCATE labels"],
    "truncate another table": [EDIT, "TRUNCATE scratch"],
    "rename a column": [EDIT, "ALTER TABLE scratch RENAME price TO cost"],
    "nest": [EDIT, NEST],
    "nest first": [NEST, EDIT],
    "nest and decline that": [EDIT, DECLINE_NESTED, EDIT],
    "commit": [EDIT, COMMIT],
    "nothing and commit": ["SELECT", COMMIT],
    "commit and find no row": [EDIT, COMMIT, "UPDATE {table} SET price = 0 WHERE id = {new}"],
    "commit twice": [EDIT, COMMIT, SELL, COMMIT],
    "commit and edit the next row": [EDIT, COMMIT, EDIT_NEXT],
    "insert and commit": [INSERT, COMMIT, "UPDATE {table} SET price = 1 WHERE id = {new}"],
    "undo": ["SAVEPOINT own", EDIT, "ROLLBACK TO own"],
    "undo and edit": ["SAVEPOINT own", EDIT, "ROLLBACK TO own", EDIT],
    "undo the next row": [EDIT, "SAVEPOINT own", EDIT_NEXT, "ROLLBACK TO own"],
    "undo a log": ["SAVEPOINT own", EDIT_LOG, "ROLLBACK TO own", EDIT],
    "undo a log at once": [f"SAVEPOINT own; {EDIT_LOG}; ROLLBACK TO own", EDIT],
}

# The forms of `Ringfence-Read-Position`. `{next}` is a direct read of the next row, and `{foreign}` is a
# position of another database. With `reads_again`, `{general}` is older than `{direct}`.
HEADERS = {
    "direct": "{general},{direct},{writer}",
    "only direct": "{direct}",
    "general": "{general},{writer}",
    "checked": "{general},{direct},{next},reads=checked,{writer}",
    "checked alone": "{general},{direct},reads=checked,{writer}",
    "same body": "{general},{direct},{resource};body={general},{writer}",
    "outdated": "{general},{direct},{resource};0={general},{writer}",
    "two direct reads": "{general},{direct},{resource}={general},{writer}",
    "other database": "{foreign},{writer}",
    "two databases": "{foreign},{direct},{writer}",
    "foreign direct read": "{general},{resource}={foreign},{writer}",
    "short position": "0.0,{direct},{writer}",
    "short direct read": "{general},{resource}=0.0,{writer}",
    "short further read": "{general},{direct},offer/1=0.0,{writer}",
    "short writer": "{general},{direct},writer=0",
}

LEASES = {
    "row": {"{prefix}/{subject}": "x"},
    "subtree": {"{prefix}/**": "x"},
    "optimistic": {"{prefix}/**": "o"},
    "job": {"{prefix}/**": "o", "ringfence-job/{row}": "x"},
    "two rows": {"{prefix}/{next}": "x", "{prefix}/{subject}": "x"},
    "shop": {"{prefix}/**": "x", "offer/**": "x"},
    "shared row": {"{prefix}/{subject}": "x", "{prefix}/{next}": "s"},
    "shared subtree": {"{prefix}/{subject}": "x", "offer/**": "s"},
    "only shared": {"{prefix}/{subject}": "s"},
    "another row": {"{prefix}/{next}": "x"},
    "many rows": {"{prefix}/{subject}": "x"} | {f"{{prefix}}/{90001 + n}": "x" for n in range(40)},
}

# The claims by which a grant differs from the common one. `entry` has those of each scope.
GRANTS: dict[str, Json] = {
    "plain": {},
    "expired": {"exp": 1},
    "proposing": {"authority": "propose"},
    "own action": {"entry": {"a": ["put"]}},
    "other action": {"entry": {"a": ["delete"]}},
    "approval of another action": {"entry": {"apr": ["delete"]}},
    "compact": {"groups": [{"s": "offer", "m": "x", "n": ["1", "2"]}]},
}

# The members by which a route's attempts differ from the common one. None removes a member.
UNPROTECTED: Json = {"compare": None, "check_tables": None, "own_version": 1}
EFFECT: Json = {"deadline_ms": 600_000}
ROUTES: dict[str, Json] = {
    "plain": {},
    "checked at the end": {"check_statements": None},
    "account": {"account": "ann"},
    "atomic": {"atomic": True},
    "undecided": {"undecided_route": "PUT /{row}"},
    "alone": {"alone": True},
    "business key": {"business_key": "invoice"},
    "direct": {"check_positions": "direct"},
    "disregards sales": {"disregards_independent": True},
    "further action": {"further_actions": ["publish"]},
    "create": {"resource": "{prefix}", "action": "create"},
    "create by ID": {"action": "create"},
    "collection": {"resource": "{prefix}", "action": "post"},
    "padded ID": {"resource": "{prefix}/0{row}"},
    "own version": UNPROTECTED | {"check_positions": None},
    "compensation": {"key": "op_{row:026}.1.undo"},
    "summary": {"summary": True},
    "effect": EFFECT,
    "unprotected effect": UNPROTECTED | EFFECT,
}

# The grant's rules, each of which applies to all resources. With none, every write needs approval.
POLICIES: dict[str, list[Json]] = {
    "approval": [],
    "hold all": [{"apr": True}],
    "hold edits": [{"apr": True, "a": ["edit"]}],
    "hold deletions": [{"apr": True, "a": ["delete"]}],
    "hold creations": [{"apr": True, "a": ["create"]}],
    "hold edits by a pattern": [{"apr": True, "a": ["Edit"], "p": "*/*"}],
    "hold all but edits": [{"apr": False, "a": ["edit", "put"]}, {"apr": True}],
    "deny edits": [{"apr": True, "a": ["edit"], "deny": True}],
    "deny deletions": [{"apr": True, "a": ["delete"], "deny": True}],
}

BEFORE_ADMISSION = ("before the read", "after the read", "before the admission")
DURING_WRITE = ("after the admission", "after a statement", "before the end", "before the commit")
AFTER_COMMIT = "after a commit"
# A person's transaction begins at the first moment, and commits at the second.
SPANS = {
    "across the read": ("before the read", "after the read"),
    "across the admission": ("before the admission", "after the admission"),
    "across the write": ("before the read", "after the write"),
}


@dataclass(frozen=True)
class Disturbance:
    """Without `sql`, the player's method `action` makes it. `repair` runs after the episode.

    A write never again takes the common path after one that `lasts`, so those end a history.
    """

    feature: str
    sql: str = ""
    action: str = ""
    table: str | None = None
    moments: tuple[str, ...] = BEFORE_ADMISSION + DURING_WRITE
    repair: str = ""
    lasts: bool = False


def person(sql: str, table: str | None = None, feature: str = "people") -> Disturbance:
    return Disturbance(feature, sql, table=table, moments=(*BEFORE_ADMISSION, *DURING_WRITE, *SPANS))


def in_bulk(sql: str, table: str | None = None) -> Disturbance:
    return person(sql, table, "people in bulk")


def ddl(sql: str, repair: str = "SELECT", table: str | None = None, feature: str = "DDL") -> Disturbance:
    return Disturbance(feature, sql, table=table, repair=repair)


def exclusive_ddl(sql: str, repair: str = "SELECT", table: str | None = None) -> Disturbance:
    """Whether this would wait for an admitted write depends on the lookups that admission has needed."""
    return Disturbance("DDL", sql, table=table, repair=repair, moments=BEFORE_ADMISSION)


ALL_ROWS = "bulk edit of all rows"
DISTURBANCES = {
    "none": Disturbance("none", "SELECT", moments=("after the read",)),
    "edit": person(EDIT),
    "edit of the next row": person(EDIT_NEXT),
    "same values": person(KEEP),
    "undone edit": person(f"SAVEPOINT own; {EDIT}; ROLLBACK TO own"),
    "sale": person(SELL, "products"),
    "touch": person(TOUCH, "products"),
    "insertion": person(INSERT),
    "upsert": person(UPSERT),
    "deletion": person(DELETE),
    "replacement": person(REPLACE),
    "new ID": person(RENUMBER),
    "edit of a part": person(EDIT_OTHER_PART, "products"),
    "new label": person("INSERT INTO labels VALUES ({row})", "products"),
    "moved part": person(MOVE_PART, "products"),
    "edit in a partition": person(EDIT.replace("{table}", "first_events"), "events", "partitions"),
    "edit as a subscriber": person(f"SELECT become_subscriber(); {EDIT}"),
    "bulk edit": in_bulk(f"{EDIT} OR {BULK}"),
    "bulk edit of others": in_bulk(f"{EDIT_NEXT} OR {BULK}"),
    "bulk edit of others, then an edit": in_bulk(f"{EDIT_NEXT} OR {BULK}; {EDIT}"),
    "undone bulk edit, then a sale": in_bulk(f"SAVEPOINT own; {EDIT} OR {BULK}; ROLLBACK TO own; {SELL}"),
    "bulk edit as a subscriber": in_bulk(f"SELECT become_subscriber(); {EDIT} OR {BULK}"),
    # Its one record also advances the versions of rows that do not exist yet, so later episodes start afresh.
    ALL_ROWS: replace(
        in_bulk("UPDATE notes SET price = {value}", "notes"),
        repair="DELETE FROM ringfence.changes WHERE resource LIKE 'note/%'",
    ),
    "bulk edit that keeps the row": in_bulk(
        "UPDATE {table} SET price = CASE id WHEN {row} THEN price ELSE {value} END WHERE id = {row} OR "
        + BULK
    ),
    "bulk sale": in_bulk(f"{SELL} OR {BULK}", "products"),
    "bulk touch": in_bulk(f"{TOUCH} OR {BULK}", "products"),
    "bulk upsert": in_bulk(
        "INSERT INTO {table} SELECT {new} UNION ALL SELECT id FROM {table} WHERE id = {row} OR "
        + BULK
        + " ON CONFLICT (id) DO UPDATE SET price = {value}"
    ),
    "bulk replacement": in_bulk(
        f"{DELETE} OR {BULK}; INSERT INTO {{table}} SELECT {{row}} UNION SELECT {BULK_IDS}"
    ),
    "bulk labels": in_bulk(f"INSERT INTO labels SELECT {{row}} UNION SELECT {BULK_IDS}", "products"),
    "bulk labels without a parent": in_bulk(
        f"INSERT INTO labels SELECT {{row}} UNION SELECT nullif({BULK_IDS}, 90001)", "products"
    ),
    "bulk move of labels": in_bulk(
        f"INSERT INTO labels SELECT -{BULK_IDS}; UPDATE labels SET product = {{row}} WHERE product < 0",
        "products",
    ),
    "rival": Disturbance("rivals", action="write_as_rival"),
    "rival's effect": Disturbance("rivals", action="claim_as_rival"),
    "newer lease": Disturbance("fences", action="present_newer_lease"),
    "newer lease on the next row": Disturbance("fences", action="present_neighbour"),
    "revocation": Disturbance("fences", action="revoke_lease"),
    "new incarnation": Disturbance("fences", action="restore_cluster", moments=BEFORE_ADMISSION),
    "withdrawal": Disturbance("approvals", action="withdraw_approval", moments=BEFORE_ADMISSION),
    "maintenance": Disturbance("compaction", MAINTAIN),
    "own saves": Disturbance("compaction", action="save_ten_times", moments=("after the read",)),
    "truncation": ddl("TRUNCATE labels", table="products"),
    "unrecorded edit": ddl(f"{DISABLE}; {EDIT}; {ENABLE}"),
    "disabled triggers": ddl(DISABLE, ENABLE),
    "disabled triggers of a child": ddl(
        DISABLE.format(table="labels"), ENABLE.format(table="labels"), "products"
    ),
    "new table": ddl("CREATE TABLE newcomer AS SELECT 1 AS price", "DROP TABLE IF EXISTS newcomer"),
    "deferred trigger": ddl(
        "CREATE CONSTRAINT TRIGGER late AFTER UPDATE ON notes INITIALLY DEFERRED "
        "FOR EACH ROW EXECUTE FUNCTION write_log()",
        "DROP TRIGGER IF EXISTS late ON notes",
        "notes",
    ),
    "attached partition": ddl(
        "CREATE TABLE attached (LIKE events); "
        "ALTER TABLE events ATTACH PARTITION attached FOR VALUES FROM (-9) TO (0)",
        "DROP TABLE IF EXISTS attached",
        "events",
        "partitions",
    ),
    "added column": exclusive_ddl(
        "ALTER TABLE {table} ADD extra integer", "ALTER TABLE {table} DROP IF EXISTS extra"
    ),
    "edit of an added column": exclusive_ddl(
        "ALTER TABLE {table} ADD extra integer; UPDATE {table} SET extra = 1 WHERE id = {row}",
        "ALTER TABLE {table} DROP IF EXISTS extra",
    ),
    "rewrite": exclusive_ddl("ALTER TABLE {table} ALTER price TYPE integer USING price + 1"),
    "renamed table": exclusive_ddl(
        "ALTER TABLE labels RENAME TO tags", "ALTER TABLE IF EXISTS tags RENAME TO labels", "products"
    ),
    "second protect": exclusive_ddl("{protect}"),
    "unprotect": exclusive_ddl("SELECT ringfence.unprotect('{table}')", "{protect}", "notes"),
    "adopted cluster": Disturbance(
        "clusters", action="adopt_cluster", moments=("after the read",), lasts=True
    ),
    "reseed": Disturbance("restores", action="reseed", moments=BEFORE_ADMISSION, lasts=True),
    "new epoch": Disturbance("restores", "SELECT ringfence.skip_versions()", lasts=True),
    "restart": Disturbance("restarts", action="restart", moments=BEFORE_ADMISSION, lasts=True),
    "crash": Disturbance("restarts", action="crash", moments=BEFORE_ADMISSION, lasts=True),
}
