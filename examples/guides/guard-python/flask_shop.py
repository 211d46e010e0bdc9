"""The guide's shop on Flask. It needs the guide's `shop.py`."""

from flask import Flask, Request, abort, request
from flask_sqlalchemy import SQLAlchemy
from ringfence.guard import Guard
from ringfence.guard.flask import etag, guarded, install

from shop import DATABASE_URL, USERS, Price, Product

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = DATABASE_URL
db = SQLAlchemy(app)


def agent(request: Request) -> str | None:
    user = USERS.get(request.headers.get("Authorization", ""), "")
    return user if user.startswith("bot-") else None


guard = Guard(DATABASE_URL, agent=agent)


@app.before_request
def require_login() -> None:
    if request.method != "GET" and request.headers.get("Authorization") not in USERS:
        abort(401)


@app.get("/products/<int:id>")
@etag(guard, "shop/products/{id}", direct=True)
def read(id: int) -> dict[str, int]:
    return {"cents": db.get_or_404(Product, id).cents}


@app.put("/products/<int:id>")
@guarded(guard, "shop/products/{id}", "edit", database=db.session, protected=True)
def edit(id: int) -> dict[str, int]:
    price = Price.model_validate(request.get_json())
    db.get_or_404(Product, id).cents = price.cents
    db.session.commit()
    return {"cents": price.cents}


install(app)
