//! Every Rust block of the user pages compiles. `build.rs` finds them.

/// What a block that is no whole program may use without declaring it.
mod given {
    pub(crate) use std::collections::BTreeMap;
    pub(crate) use std::time::Duration;

    pub(crate) use quorate_client::*;

    #[derive(serde::Serialize, serde::Deserialize)]
    pub(crate) struct Order {
        pub(crate) item: String,
    }

    pub(crate) fn reconnect(_settings: &BTreeMap<Vec<u8>, Entry>) {}

    pub(crate) async fn work() {}
}

#[allow(dead_code, unused_imports, unused_variables, unreachable_pub, reason = "a block shows only a part")]
#[allow(clippy::all, reason = "a block is written for its page")]
#[deny(deprecated, unused_must_use)]
mod blocks {
    include!(concat!(env!("OUT_DIR"), "/blocks.rs"));
}

#[test]
fn the_rust_blocks_of_each_kind_of_page_were_compiled() {
    for page in ["README.md", "client/README.md", "server/README.md", "docs/client.md", "docs/embedding.md"] {
        assert!(blocks::PAGES.contains(&page), "{page} is not among {:?}", blocks::PAGES);
    }
}
