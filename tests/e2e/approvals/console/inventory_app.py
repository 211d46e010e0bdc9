"""A FastAPI service whose writes get summaries. Arguments: a DSN, a port and a tenant."""

import sys
from collections.abc import Iterator
from typing import Annotated, Any

import psycopg
import uvicorn
from fastapi import Depends, FastAPI, Header, HTTPException
from pydantic import BaseModel
from ringfence.guard import Guard
from ringfence.guard.fastapi import guard_router
from ringfence.guard.sqlalchemy import protect_models
from sqlalchemy import ForeignKey, create_engine, delete, select, update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

DSN, PORT, TENANT = sys.argv[1:]
engine = create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(DSN))


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class Product(Base):
    __tablename__ = "product"

    name: Mapped[str]
    category: Mapped[str]
    cents: Mapped[int]
    margin: Mapped[int]


class Device(Base):
    __tablename__ = "device"

    name: Mapped[str]
    site: Mapped[str]


class Port(Base):
    __tablename__ = "port"

    device: Mapped[int] = mapped_column(ForeignKey("device.id", ondelete="CASCADE"))
    name: Mapped[str]
    speed: Mapped[str]


class Switch(Base):
    """A device whose ports are not protected."""

    __tablename__ = "switch"

    name: Mapped[str]


class SwitchPort(Base):
    __tablename__ = "switch_port"

    switch: Mapped[int] = mapped_column(ForeignKey("switch.id", ondelete="CASCADE"))


class Payment(Base):
    __tablename__ = "payment"

    customer: Mapped[str]
    refunded: Mapped[int]


class Supplier(Base):
    __tablename__ = "supplier"

    account: Mapped[str]


class Payout(Base):
    __tablename__ = "payout"

    account: Mapped[str]
    cents: Mapped[int]


class Amount(BaseModel):
    cents: int


class CategoryPrice(Amount):
    category: str


def open_session() -> Iterator[Session]:
    with Session(engine) as session:
        yield session


def agent(authorization: Annotated[str, Header()]) -> str:
    if authorization != "Bearer bot-token":
        raise HTTPException(401)
    return "inventory-bot"


Db = Annotated[Session, Depends(open_session)]
app = FastAPI()


@app.get("/products")
def list_products(db: Db) -> dict[str, int]:
    return {product.name: product.cents for product in db.scalars(select(Product))}


@app.patch("/products")
def reprice_category(price: CategoryPrice, db: Db) -> None:
    db.execute(update(Product).where(Product.category == price.category).values(cents=price.cents))
    db.commit()


@app.get("/products/{id}")
def read_product(id: int, db: Db) -> Amount:
    return Amount(cents=db.get_one(Product, id).cents)


@app.put("/products/{id}")
def reprice(id: int, price: Amount, db: Db) -> None:
    product = db.get_one(Product, id)
    product.margin += price.cents - product.cents
    product.cents = price.cents
    db.commit()


@app.get("/devices/{id}")
def read_device(id: int, db: Db) -> str:
    return db.get_one(Device, id).name


@app.delete("/devices/{id}")
def delete_device(id: int, db: Db) -> None:
    db.execute(delete(Device).where(Device.id == id))
    db.commit()


@app.get("/devices")
def list_devices(db: Db) -> list[int]:
    return [*db.scalars(select(Device.id))]


@app.post("/plain/devices")
@app.post("/devices/bulk-delete")
def delete_devices(ids: list[int], db: Db) -> None:
    db.execute(delete(Device).where(Device.id.in_(ids)))
    db.commit()


@app.post("/plain/payouts")
@app.post("/payouts")
def pay_supplier(amount: Amount, db: Db) -> None:
    db.add(Payout(account=db.get_one(Supplier, 1).account, cents=amount.cents))
    db.commit()


@app.get("/switches/{id}")
def read_switch(id: int, db: Db) -> str:
    return db.get_one(Switch, id).name


@app.delete("/switches/{id}")
def delete_switch(id: int, db: Db) -> None:
    db.execute(delete(Switch).where(Switch.id == id))
    db.commit()


@app.get("/payments/{id}")
def read_payment(id: int, db: Db) -> int:
    return db.get_one(Payment, id).refunded


@app.post("/payments/{id}/refunds")
def refund(id: int, amount: Amount, db: Db) -> None:
    db.get_one(Payment, id).refunded += amount.cents
    db.commit()


def refund_actions(command: Any) -> list[str]:
    return ["large_refund"] if command["cents"] > 100 else []


SHOWN = {
    "product": ["name", "cents"],
    "device": ["name", "site"],
    "port": ["name", "speed"],
    "switch": ["name"],
    "payment": ["customer", "refunded"],
    "payout": ["account", "cents", "id"],
}
models = protect_models(
    Base,
    prefix="shop",
    exclude=["switch_port"],
    show=[f"{table}.{column}" for table, columns in SHOWN.items() for column in columns],
)
guard_router(
    Guard(DSN, agent=agent, tenant=TENANT),
    app,
    models=models,
    database=open_session,
    summary=True,
    direct={
        "/products/{id}": "shop/product/{id}",
        "/devices/{id}": "shop/device/{id}",
        "/switches/{id}": "shop/switch/{id}",
        "/payments/{id}": "shop/payment/{id}",
    },
    options={
        "POST /payments/{id}/refunds": {"further_actions": ["large_refund"], "add_actions": refund_actions},
        "POST /plain/devices": {"summary": False},
        "POST /plain/payouts": {"summary": False},
    },
)

if __name__ == "__main__":
    with engine.begin() as connection:
        Base.metadata.create_all(connection)
    uvicorn.run(app, host="127.0.0.1", port=int(PORT), log_level="warning")
