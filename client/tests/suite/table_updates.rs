//! What `Table::update` does with the fields that its type does not know.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use quorate_client::Client;
use quorate_client::blocking::Wait;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::tables::start;

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct Order {
    #[serde(skip_serializing_if = "Option::is_none", alias = "remark")]
    note: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gift: Option<Item>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    items: Vec<Item>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    stock: BTreeMap<String, Item>,
}

#[derive(Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    id: u32,
    n: u32,
}

/// Stores a row, updates it as a `V`, and returns what is stored then.
fn updated<V: Serialize + DeserializeOwned>(
    client: &Client,
    stored: &str,
    change: impl Fn(&mut V),
) -> String {
    let table = client.table::<u8, V>("t");
    client.set(table.key(&1), stored).wait().unwrap();
    let change = |mut value: Option<V>| {
        change(value.as_mut()?);
        value
    };
    table.update(&1, change).wait().unwrap();
    String::from_utf8(client.get(table.key(&1)).wait().unwrap().value.unwrap().value).unwrap()
}

#[test]
fn an_update_keeps_unknown_fields_to_the_last_digit_and_a_set_drops_them() {
    let (_cluster, client) = start();
    let unknown =
        r#""big":123456789012345678901234567890,"price":0.10000000000000000000001,"far":[1e999, {"a":1.0}]"#;
    let stored = format!(r#" {{{unknown}, "id":1, "n":1}}"#);
    assert_eq!(updated(&client, &stored, |_: &mut Item| {}), stored, "nothing is written");
    assert_eq!(
        updated(&client, &stored, |item: &mut Item| item.n = 2),
        format!(r#"{{"id":1,"n":2,{unknown}}}"#)
    );
    let table = client.table::<u8, Item>("t");
    table.set(&1, &Item { id: 1, n: 3 }).wait().unwrap();
    assert_eq!(client.get(table.key(&1)).wait().unwrap().value.unwrap().value, br#"{"id":1,"n":3}"#);
}

#[test]
fn nested_unknown_fields_stay_and_removed_fields_do_not_come_back() {
    let (_cluster, client) = start();
    let stored = r#"{"note":"a","gift":{"id":1,"n":1,"x":1},"stock":{"a":{"id":2,"n":1,"x":2},"b":{"id":3,"n":1,"x":3}},"x":0}"#;
    let change = |order: &mut Order| {
        order.note = None;
        order.gift.iter_mut().chain(order.stock.values_mut()).for_each(|item| item.n = 2);
        order.stock.remove("a");
    };
    let expected = r#"{"gift":{"id":1,"n":2,"x":1},"stock":{"b":{"id":3,"n":2,"x":3}},"x":0}"#;
    assert_eq!(updated(&client, stored, change), expected);
    assert_eq!(updated(&client, stored, |order: &mut Order| *order = Order::default()), r#"{"x":0}"#);
}

#[test]
fn a_field_that_is_read_under_an_alias_is_not_unknown() {
    let (_cluster, client) = start();
    let stored = r#"{"a":1,"remark":"old","z":2}"#;
    assert_eq!(updated(&client, stored, |order: &mut Order| order.note = None), r#"{"a":1,"z":2}"#);
    let renamed = updated(&client, stored, |order: &mut Order| order.note = Some("new".into()));
    assert_eq!(renamed, r#"{"note":"new","a":1,"z":2}"#);
}

#[test]
fn the_unknown_fields_of_an_item_follow_it_and_go_to_no_other() {
    let (_cluster, client) = start();
    let stored = r#"[{"id":1,"n":1,"x":1},{"id":2,"n":1,"x":2}]"#;
    let check =
        |change: fn(&mut Vec<Item>), expected: &str| assert_eq!(updated(&client, stored, change), expected);
    check(|items| items[1].n = 2, r#"[{"id":1,"n":1,"x":1},{"id":2,"n":2,"x":2}]"#);
    check(|items| items[1].id = 7, r#"[{"id":1,"n":1,"x":1},{"id":7,"n":1,"x":2}]"#);
    check(|items| items[1] = Item { id: 7, n: 7 }, r#"[{"id":1,"n":1,"x":1},{"id":7,"n":7}]"#);
    check(|items| items.reverse(), r#"[{"id":2,"n":1,"x":2},{"id":1,"n":1,"x":1}]"#);
    check(|items| *items = vec![Item { id: 2, n: 5 }], r#"[{"id":2,"n":5,"x":2}]"#);
    let shift = |items: &mut Vec<Item>| {
        items.remove(0);
        items.push(Item { id: 3, n: 1 });
    };
    check(shift, r#"[{"id":2,"n":1,"x":2},{"id":3,"n":1}]"#);

    let twins = r#"[{"id":1,"n":1,"x":1},{"id":1,"n":1,"x":2}]"#;
    let first_changed = updated(&client, twins, |items: &mut Vec<Item>| items[0].n = 2);
    assert_eq!(first_changed, r#"[{"id":1,"n":2,"x":1},{"id":1,"n":1,"x":2}]"#);
}

#[test]
fn sets_keep_unknown_fields_whatever_their_order() {
    #[derive(Serialize, Deserialize)]
    struct Tagged {
        tags: HashSet<u32>,
    }
    let (_cluster, client) = start();
    let stored = r#"[{"id":2,"n":1,"x":2},{"id":1,"n":1,"x":1}]"#;
    let one_less = updated(&client, stored, |items: &mut BTreeSet<Item>| _ = items.pop_last());
    assert_eq!(one_less, r#"[{"id":1,"n":1,"x":1}]"#);

    let stored = format!(r#"{{"tags":{:?},"x":1}}"#, Vec::from_iter(0..20));
    let text = updated(&client, &stored, |row: &mut Tagged| _ = row.tags.remove(&7));
    assert!(text.ends_with(r#""x":1}"#), "{text}");
    assert_eq!(serde_json::from_str::<Tagged>(&text).unwrap().tags, (0..7).chain(8..20).collect());
}

#[test]
fn an_unknown_variant_stays_until_the_update_chooses_another() {
    #[derive(Serialize, Deserialize)]
    enum Plan {
        Free,
        Paid {
            seats: u32,
        },
        #[serde(other)]
        Other,
    }
    let (_cluster, client) = start();
    assert_eq!(updated(&client, r#"["Gold",1]"#, |row: &mut (Plan, u32)| row.1 = 2), r#"["Gold",2]"#);
    let paid = r#"[{"Paid":{"seats":1,"x":1}},1]"#;
    assert_eq!(updated(&client, paid, |row: &mut (Plan, u32)| row.0 = Plan::Free), r#"["Free",1]"#);
}
