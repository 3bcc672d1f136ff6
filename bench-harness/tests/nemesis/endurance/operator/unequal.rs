//! The operator adds a shard that is unlike the others, and tries to move slots to and from it.

use std::fs;

use anyhow::{Context, Result};
use fastrand::Rng;
use quorate_protocol::shard::SLOTS;

use super::shell::{Line, Shell};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Difference {
    /// Two nodes with n = 2, where the others have n = 1.
    Quorum,
    /// A clock that is beyond the expiry of the keys.
    Clock,
    SmallDisk,
    DeadNode,
    AdvertisesClosedPort,
}

impl Difference {
    pub(super) const UNPRIVILEGED: [Self; 4] =
        [Self::Quorum, Self::DeadNode, Self::AdvertisesClosedPort, Self::Clock];

    pub(super) fn nodes(self) -> u8 {
        match self {
            Self::Quorum => 2,
            Self::DeadNode => 3,
            _ => 1,
        }
    }

    /// The arguments of `env` before those of a node with this data directory.
    pub(super) fn wrapper(self, data: &str) -> Vec<String> {
        let mount = format!(r#"mkdir {data} && mount -t tmpfs -o size=60m small {data} && exec "$0" "$@""#);
        match self {
            Self::Clock => {
                [&preload_faketime(), "FAKETIME=+2d", "DONT_FAKE_MONOTONIC=1"].map(String::from).into()
            }
            Self::SmallDisk => ["unshare", "-rm", "sh", "-c", &mount].map(String::from).into(),
            _ => Vec::new(),
        }
    }
}

fn preload_faketime() -> String {
    let path = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    assert!(fs::exists(&path).unwrap(), "this test needs libfaketime");
    format!("LD_PRELOAD={path}")
}

/// All must be well before. Afterwards the shard is gone again.
pub(super) fn try_out(shell: &mut Shell<'_>, difference: Difference, rng: &mut Rng) -> Result<()> {
    shell.journal.count("unequal shards", format!("{difference:?}").leak());
    let site = &mut shell.site;
    let (servers, shard) = (site.addresses(&site.shards()), site.unused_number());
    let new = site.create_unequal(shard, difference)?;
    let (address, line) = (site.addresses(&[new]).join(" "), |verb, arguments: &str| {
        Line::new(servers.clone(), verb, arguments)
    });
    if shell.run(line("shards add", &address))?.is_done() && shell.violations == 0 {
        // Without an equal shard that stays, this one could not be removed again.
        let equal = shell.site.addresses(&shell.site.shards()[..1]).join(" ");
        shell.succeed(line("shards add", &equal))?;
        shell.run(line("shards rebalance", ""))?;
        for _ in 0..rng.u8(..3) {
            let to =
                shell.site.clusters[rng.choice(shell.site.shards()).context("no shard runs")?].view.shard;
            let moves = line("shards move", &format!("0-{} --to={to}", rng.u16(..SLOTS)));
            shell.interrupt(moves, rng.u64(1..16))?;
            shell.run(line("shards repair", ""))?;
        }
        if !shell.run(line("shards remove", &shard.to_string()))?.is_done() {
            shell.succeed(line("shards remove", &format!("{shard} --force")))?;
        }
    }
    shell.site.destroy(new);
    Ok(())
}
