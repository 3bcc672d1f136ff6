//! `quorate redis`.

use std::io::Write;
use std::net::TcpListener;
use std::rc::Rc;

use async_io::Async;
use futures_lite::future;
use smol::LocalExecutor;

use super::arguments::{Arguments, RedisArguments};
use super::exit::{Failure, say};
use super::signals::StopSignals;
use crate::Client;
use crate::redis::face::{Face, Settings};
use crate::redis::listener;

pub(super) async fn run(
    arguments: &Arguments,
    redis: &RedisArguments,
    token: Option<&str>,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let (servers, tls, timeout) = (arguments.servers.clone(), arguments.tls.clone(), arguments.timeout);
    let builder = move |token: Option<&str>| {
        let builder = Client::builder().servers(&servers).deadline(timeout);
        token.into_iter().fold(tls.iter().fold(builder, |builder, tls| builder.tls(tls)), |builder, token| {
            builder.token(token)
        })
    };
    let settings = Settings {
        allows_flush: redis.allow_flush,
        runs_scripts: !redis.no_scripts,
        trusts_network: redis.trust_network,
    };
    let executor = Rc::new(LocalExecutor::new());
    let face = Face::new(executor.clone(), settings, Box::new(builder), token)?;
    let (listener, mut stop) = (Async::<TcpListener>::bind(redis.listen)?, StopSignals::new()?);
    let serve = async {
        face.check_cluster().await.unwrap_or_else(say);
        writeln!(out, "listening on {}", listener.get_ref().local_addr()?)?;
        out.flush()?;
        future::or(listener::run(&face, listener), async { Ok(stop.asked().await) }).await?;
        face.stop().await;
        Ok(())
    };
    executor.run(serve).await
}
