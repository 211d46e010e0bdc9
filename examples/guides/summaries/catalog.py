"""An existing application, which knows nothing of ringfence. Deleting a product also deletes its sizes."""

from collections.abc import Iterator
from typing import Annotated

from fastapi import APIRouter, Depends, Header, HTTPException
from pydantic import BaseModel
from sqlalchemy import ForeignKey, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

DATABASE_URL = "postgresql+psycopg:///catalog"
USERS = {"Bearer ann-token": "ann", "Bearer bot-token": "bot-catalog"}
engine = create_engine(DATABASE_URL)


class Base(DeclarativeBase):
    pass


class Product(Base):
    __tablename__ = "product"

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    cents: Mapped[int]
    supplier: Mapped[str]


class Size(Base):
    __tablename__ = "size"

    id: Mapped[int] = mapped_column(primary_key=True)
    product_id: Mapped[int] = mapped_column(ForeignKey("product.id", ondelete="CASCADE"))
    label: Mapped[str]
    stock: Mapped[int]


class Price(BaseModel):
    cents: int


def open_session() -> Iterator[Session]:
    with Session(engine) as session:
        yield session


def current_user(authorization: Annotated[str, Header()]) -> str:
    if authorization not in USERS:
        raise HTTPException(401)
    return USERS[authorization]


def find_product(id: int, db: Session) -> Product:
    if (product := db.get(Product, id)) is None:
        raise HTTPException(404)
    return product


Db = Annotated[Session, Depends(open_session)]
User = Annotated[str, Depends(current_user)]
router = APIRouter()


@router.get("/products/{id}")
def read(id: int, db: Db) -> Price:
    return Price(cents=find_product(id, db).cents)


@router.put("/products/{id}")
def edit(id: int, price: Price, db: Db, user: User) -> Price:
    find_product(id, db).cents = price.cents
    db.commit()
    return price


@router.delete("/products/{id}", status_code=204)
def delete(id: int, db: Db, user: User) -> None:
    db.delete(find_product(id, db))
    db.commit()


def create_tables() -> None:
    """Create the tables, with one shirt in two sizes."""
    Base.metadata.create_all(engine)
    with Session(engine) as db, db.begin():
        db.add(shirt := Product(name="Linen shirt", cents=4900, supplier="Flax & Co"))
        db.flush()
        db.add(Size(product_id=shirt.id, label="M", stock=0))
        db.add(Size(product_id=shirt.id, label="L", stock=120))
