//! `Debug` for the public types of the client, so that applications can derive it for types that contain
//! them. Keys and values are not shown, because they may be secret and long.

use std::fmt::{Debug, Formatter, Result};

use crate::api::checked::CheckedWrite;
use crate::api::typed::Unchecked;
use crate::{
    Client, Conditional, Driver, Entries, Events, GetCall, Increment, Progress, Scan, Shards, Typed,
    TypedGet, TypedScan, TypedWatch, Watch, WriteCall,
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

impl<K, V> Debug for TypedWatch<K, V> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("TypedWatch").field("token", &self.token()).finish_non_exhaustive()
    }
}

impl<K, V> Debug for Typed<'_, K, V> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        Unchecked::fmt(self, f)
    }
}

impl<K, V> Debug for Unchecked<'_, K, V> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let prefix = String::from_utf8_lossy(self.prefix());
        f.debug_struct("Typed").field("prefix", &prefix).finish_non_exhaustive()
    }
}

/// Implements `Debug` for some types, and shows only their names. Each line of the macro's input has a type's
/// generic parameters, its name and its arguments.
macro_rules! by_name {
    ($([$($parameter:ident),*] $name:ident $(<$($argument:tt),+>)?;)*) => {$(
        impl<$($parameter),*> Debug for $name $(<$($argument),+>)? {
            fn fmt(&self, f: &mut Formatter<'_>) -> Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    )*};
}

by_name! {
    [] Driver;
    [] WriteCall<'_>;
    [] CheckedWrite<'_>;
    [] Conditional<'_>;
    [] Increment<'_>;
    [] Entries;
    [] Shards;
    [] Events;
    [] Progress<'_>;
    [] GetCall<'_>;
    [] Scan<'_>;
    [V] TypedGet<'_, V>;
    [K, V] TypedScan<'_, K, V>;
}
