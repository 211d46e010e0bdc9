//! The statements that the guard adds to a request. sqlx does not pipeline, so each is a round trip.
use super::shop::{PRODUCT, Shop, edit, products};
use std::{
    fmt::{Debug, Write as _},
    mem,
    sync::{Arc, Mutex},
};
use tracing::{Event, Subscriber, field::Field};
use tracing_subscriber::{Layer, layer::Context, prelude::*};

/// Collects the statements that sqlx logs, apart from the pool's tags.
#[derive(Clone, Default)]
struct Statements(Arc<Mutex<Vec<String>>>);

impl<S: Subscriber> Layer<S> for Statements {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| write!(text, "{value:?} ").unwrap());
        if event.metadata().target() == "sqlx::query" && !text.contains("application_name") {
            self.0.lock().unwrap().push(text);
        }
    }
}

impl Statements {
    fn assert_next(&self, expected: &[&str]) {
        let sent = mem::take(&mut *self.0.lock().unwrap());
        let is_same =
            sent.len() == expected.len() && sent.iter().zip(expected).all(|(it, part)| it.contains(part));
        assert!(is_same, "{sent:#?}");
    }
}

#[tokio::test]
async fn a_direct_read_calls_one_function_and_a_write_two() {
    // With only one dispatcher, tracing lets the thread of another test decide that a statement is never logged.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let statements = Statements::default();
    let _installed =
        tracing::subscriber::set_default(tracing_subscriber::registry().with(statements.clone()));
    let shop = Shop::start(products().put(PRODUCT, edit)).await;

    // The first write also checks the pool and the tables.
    shop.send("PUT /products/1", &shop.after_reading("/products/1").await, r#"{"cents": 1}"#).await;
    statements.0.lock().unwrap().clear();

    let agent = shop.after_reading("/products/1").await;
    statements.assert_next(&["begin_read"]);
    assert_eq!(shop.send("PUT /products/1", &agent, r#"{"cents": 2}"#).await.status, 200);
    statements.assert_next(&["begin_write", "SAVEPOINT", "UPDATE products", "finish_write", "COMMIT"]);
}
