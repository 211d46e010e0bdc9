//! The tables that a direct read must query.
use super::shop::{POSITION, PRODUCT, RESOURCE, Shop};
use axum::{extract::State, http::HeaderMap};
use ringfence_guard::http::GuardedRouter;
use sqlx::{AssertSqlSafe, PgPool, query, raw_sql};

/// Runs each statement in the header `x-sql` on a connection of its own.
async fn show(State(pool): State<PgPool>, headers: HeaderMap) -> [(&'static str, &'static str); 1] {
    for statement in headers.get_all("x-sql") {
        query(AssertSqlSafe(statement.to_str().unwrap())).execute(&pool).await.unwrap();
    }
    [("ringfence-resource", "shop/products/1")]
}

#[tokio::test]
async fn a_read_is_direct_only_if_it_queries_every_table_of_its_resource() {
    let routes =
        GuardedRouter::new().direct(PRODUCT, RESOURCE, show).named_by_response("/slugs/{slug}", show);
    let shop = Shop::without_protection(routes).await;
    let tags =
        "CREATE TABLE tags (product integer REFERENCES products, name text, PRIMARY KEY (product, name));
        CREATE VIEW tagged AS SELECT * FROM tags;
        SELECT ringfence.protect('products', 'shop/products/{id}');
        SELECT ringfence.protect('tags', 'shop/products/{product}')";
    raw_sql(tags).execute(&shop.pool).await.unwrap();

    // A complete read comes first, so that each connection has cached its statements.
    for (statements, is_direct) in [
        (&["SELECT FROM products", "SELECT FROM tags"][..], true),
        (&["SELECT FROM products"], false),
        (&["SELECT FROM products AS without_tags"], false),
        (&["SELECT FROM \"products\" LEFT JOIN TAGS ON false"], true),
        (&["SELECT FROM products, tagged"], true),
        (&[], true),
    ] {
        for line in ["GET /products/1", "GET /slugs/mug"] {
            let mut headers = shop.agent_of("shop/**");
            headers.extend(statements.iter().map(|statement| ("x-sql", (*statement).to_owned())));

            let read = shop.send(line, &headers, "").await;
            let position = read.headers[POSITION].to_str().unwrap();
            assert_eq!(position.starts_with("shop/products/1="), is_direct, "{line}: {statements:?}");
        }
    }
}
