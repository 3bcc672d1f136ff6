//! `Debug` for the public types of the client, so that applications can derive it for types that contain
//! them. Keys and values are not shown, because they may be secret and long.

use std::fmt::{Debug, Formatter, Result};

use crate::{
    Batches, Client, Conditional, Driver, Entries, Events, GetCall, Increment, Progress, Scan, Shards, Watch,
    WriteCall,
};

impl Debug for Client {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let mut client = f.debug_struct("Client");
        client.field("servers", &self.handle.shared.settings.servers);
        client.field("deadline", &self.deadline).field("consistency", &self.consistency);
        client.finish_non_exhaustive()
    }
}

impl Debug for Watch {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("Watch").field("token", &self.token()).finish_non_exhaustive()
    }
}

/// Implements `Debug` for some types, and shows only their names.
macro_rules! by_name {
    ($($name:ident $(<$lifetime:lifetime>)?;)*) => {$(
        impl Debug for $name $(<$lifetime>)? {
            fn fmt(&self, f: &mut Formatter<'_>) -> Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    )*};
}

by_name! {
    Driver;
    WriteCall<'_>;
    Conditional<'_>;
    Increment<'_>;
    Entries;
    Shards;
    Events;
    Batches;
    Progress<'_>;
    GetCall<'_>;
    Scan<'_>;
}
