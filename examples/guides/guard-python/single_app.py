"""The guide's shop with decorated routes. It needs the guide's `shop.py`."""

from fastapi import FastAPI
from ringfence.guard import Guard
from ringfence.guard.fastapi import etag, guarded, install

from shop import DATABASE_URL, Db, Price, Product, User


def agent(user: User) -> str | None:
    return user if user.startswith("bot-") else None


guard = Guard(DATABASE_URL, agent=agent)
app = FastAPI(lifespan=guard.lifespan)
install(app)


@app.get("/products/{id}")
@etag(guard, "shop/products/{id}", direct=True)
def read(id: int, db: Db) -> Price:
    return Price(cents=db.get_one(Product, id).cents)


@app.put("/products/{id}")
@guarded(guard, "shop/products/{id}", "edit", protected=True)
def edit(id: int, price: Price, db: Db, user: User) -> Price:
    db.get_one(Product, id).cents = price.cents
    db.commit()
    return price
