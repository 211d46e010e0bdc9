"""A guarded shop that stores carts and the actions on each order, and declines an order's first payment.

pip install './sdk/python[postgres,fastapi]' uvicorn
createdb orders
python examples/guides/jobs/shop.py
"""

import psycopg
import uvicorn
from ringfence.guard import Guard, Rejection, Write
from ringfence.guard.starlette import guarded, install
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

DATABASE_URL = "postgresql:///orders"
SELECT_CART = "SELECT items, version FROM carts WHERE id = %(cart)s"
guard = Guard(DATABASE_URL)
declined: set[str] = set()


def connect() -> psycopg.Connection:
    return psycopg.connect(DATABASE_URL)


def read(request: Request) -> Response:
    with connect() as db:
        rows = db.execute(
            "SELECT action FROM actions WHERE order_id = %(order)s ORDER BY id", request.path_params
        )
        return JSONResponse([action for (action,) in rows])


@guarded(guard, "orders/{order}", "update", database=connect, versioned=False)
def act(request: Request, write: Write) -> Response:
    order, action = request.path_params["order"], request.path_params["action"]
    if action == "pay" and order not in declined:
        declined.add(order)
        raise Rejection("forbidden", "the card was declined")

    rows = write.db.execute(
        "INSERT INTO actions (order_id, action) VALUES (%s, %s) RETURNING id", [order, action]
    )
    return JSONResponse({"id": rows.fetchone()[0]}, 201)


def read_cart(request: Request) -> Response:
    with connect() as db:
        row = db.execute(SELECT_CART, request.path_params).fetchone()
    return JSONResponse(row[0], headers={"ETag": f'"{row[1]}"'}) if row else Response(status_code=404)


@guarded(guard, "carts/{cart}", "update", database=connect)
def save_cart(request: Request, write: Write) -> Response:
    row = write.db.execute(SELECT_CART, request.path_params).fetchone()
    version = write.next_version(row[1] if row else None)
    write.db.execute(
        "INSERT INTO carts VALUES (%s, %s, %s)"
        " ON CONFLICT (id) DO UPDATE SET items = excluded.items, version = excluded.version",
        [request.path_params["cart"], write.command, version],
    )
    return Response(status_code=204)


with connect() as setup:
    setup.execute("CREATE TABLE IF NOT EXISTS carts (id text PRIMARY KEY, items text[], version bigint)")
    setup.execute("CREATE TABLE IF NOT EXISTS actions (id serial, order_id text, action text)")

routes = [
    Route("/orders/{order}", read),
    Route("/orders/{order}/{action}", act, methods=["POST"]),
    Route("/carts/{cart}", read_cart),
    Route("/carts/{cart}", save_cart, methods=["PUT"]),
]
app = Starlette(routes=routes, lifespan=guard.lifespan)
install(app)
uvicorn.run(app, host="127.0.0.1", port=8080)
