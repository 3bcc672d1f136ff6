//! Orders in a table, sorted by customer and number:
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export QUORATE_SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! cargo run -p quorate-client --example tables
//! ```

use std::time::Duration;

use quorate_client::blocking::{Wait, iter};
use quorate_client::{Client, Error};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Order {
    item: String,
    is_paid: bool,
}

fn main() -> Result<(), Error> {
    let client = Client::from_env()?.with_deadline(Duration::from_secs(10));
    let orders = client.table::<(u64, u32), Order>("orders");

    for (customer, number, item) in [(7, 256, "tea"), (8, 1, "jam"), (7, 129, "bread")] {
        orders.set(&(customer, number), &Order { item: item.into(), is_paid: false }).wait()?;
    }
    orders.update(&(7, 129), |old| old.map(|order| Order { is_paid: true, ..order })).wait()?;

    for row in iter(orders.prefix(&(7,))) {
        let row = row?;
        println!("order {} of customer 7: {}, paid: {}", row.key.1, row.value.item, row.value.is_paid);
    }
    println!("the last key: {:?}", orders.scan().keys().reverse().first().wait()?);
    println!("{} orders removed", orders.clear().wait()?);
    client.close().wait();
    Ok(())
}
