"""The guide's shop for clients that send only `If-Match`. It checks the version of the URL's product."""

from fastapi import FastAPI
from ringfence.guard import Guard
from ringfence.guard.fastapi import etag, guarded, install

from shop import DATABASE_URL, Db, Price, Product, User


def agent(user: User) -> str | None:
    return user if user.startswith("bot-") else None


guard = Guard(DATABASE_URL, agent=agent, unguarded=[])
app = FastAPI(lifespan=guard.lifespan)
install(app)


@app.get("/products/{id}")
@etag(guard, "product/{id}")
def read(id: int, db: Db) -> Price:
    return Price(cents=db.get_one(Product, id).cents)


@app.put("/products/{id}")
@guarded(guard, "product/{id}", "edit", protected=True, commits=True)
def edit(id: int, price: Price, db: Db, user: User) -> Price:
    db.get_one(Product, id).cents = price.cents
    db.commit()
    return price


@app.post("/products")
@guarded(guard, "products/new", "create", protected=True, commits=True, creates=True)
def create(price: Price, db: Db, user: User) -> int:
    db.add(product := Product(cents=price.cents))
    db.commit()
    return product.id
