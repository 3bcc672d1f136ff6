//! docs/security.md: users, tokens and certificates.

use std::fs;

use anyhow::{Result, ensure};

use super::super::Life;
use super::super::machine::Machine;
use super::super::site::{
    APPLICATIONS_TLS, APPLICATIONS_TOKEN, FIRST_SHARD, OPERATOR_TOKEN, PROXY_TOKEN, Site,
};

pub(super) fn add_users(site: &mut Site) -> Result<()> {
    site.quorate(FIRST_SHARD, &format!("users add root --admin --out {OPERATOR_TOKEN}"))?;
    site.quorate(FIRST_SHARD, &format!("users add app --read '' --write '' --out {APPLICATIONS_TOKEN}"))?;
    if site.is_old {
        site.quorate(FIRST_SHARD, "users remove anonymous")?;
    }
    let directory = &site.directory;
    fs::create_dir(directory.join(APPLICATIONS_TLS))?;
    fs::copy(directory.join("ca/authority.pem"), directory.join(APPLICATIONS_TLS).join("authority.pem"))?;
    fs::copy(directory.join(APPLICATIONS_TOKEN), directory.join(PROXY_TOKEN))?;
    Ok(())
}

pub(super) fn rotate_tokens(life: &mut Life<'_, '_>) -> Result<()> {
    new_token(&mut life.site, "root", OPERATOR_TOKEN)?;
    drop_old_token(&mut life.site, "root")?;

    new_token(&mut life.site, "app", APPLICATIONS_TOKEN)?;
    life.stop_applications()?;
    life.start_applications()?;
    let site = &mut life.site;
    let changes = |site: &Site| site.proxy_log().matches("the token file has changed").count();
    let before = changes(site);
    fs::copy(site.directory.join(APPLICATIONS_TOKEN), site.directory.join(PROXY_TOKEN))?;
    site.wait_until("the proxy uses the new token", |site| Ok(changes(site) > before))?;
    drop_old_token(site, "app")
}

fn new_token(site: &mut Site, user: &str, file: &str) -> Result<()> {
    site.quorate(FIRST_SHARD, &format!("users new-token {user} --out new.token"))?;
    fs::rename(site.directory.join(file), site.directory.join("old.token"))?;
    Ok(fs::rename(site.directory.join("new.token"), site.directory.join(file))?)
}

fn drop_old_token(site: &mut Site, user: &str) -> Result<()> {
    site.quorate(FIRST_SHARD, &format!("users new-token {user} --drop-old"))?;
    for shard in site.shards() {
        let printed = site.attempt(&site.line(shard, "--token-file old.token users"))?.printed;
        ensure!(printed.contains("is not valid"), "shard {shard} takes the old token of {user}: {printed}");
    }
    Ok(())
}

pub(super) fn renew_certificates(life: &mut Life<'_, '_>) -> Result<()> {
    let site = &mut life.site;
    // The test has no log of an embedded node.
    let loads = |machine: &Machine| {
        machine.server().map(|server| server.printed().matches("use the new certificates").count())
    };
    let before = Vec::from_iter(site.machines.iter().map(|(member, machine)| (*member, loads(machine))));
    for (member, _) in &before {
        site.run(&format!("quorate-server certificates issue ca --node {} --out renewed", member.id))?;
        let (renewed, installed) =
            (site.directory.join("renewed"), site.machine(*member).directory.join("tls"));
        for file in fs::read_dir(&renewed)? {
            let name = file?.file_name();
            fs::rename(renewed.join(&name), installed.join(name))?;
        }
        fs::remove_dir(renewed)?;
    }
    site.wait_until("all nodes have loaded their certificates", |site| {
        Ok(before.iter().all(|(member, before)| before.is_none() || loads(&site.machines[member]) > *before))
    })
}
