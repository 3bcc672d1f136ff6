//! The settings of metrics, health checks, and the log of slow requests.

use std::ffi::OsStr;

use clap::Args;
use quorate_command_line::arguments;

use super::{DEFAULTS, Number, WrongSetting, check_address, wrong};
use crate::serve::server::ServerSettings;

#[derive(Args, Clone, Debug)]
pub(super) struct MonitoringSettings {
    /// The address at which this node serves metrics and health checks over HTTP [default: none]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_HTTP")]
    http: Option<String>,
    /// Log each request that takes at least this many milliseconds, and what it waited for; 0: log none
    #[arg(long, value_name = "MS", env = "QUORATE_SLOW_MS", default_value_t = Number::ms(DEFAULTS.node.slow_call))]
    slow_ms: Number,
}

impl MonitoringSettings {
    /// Copies the threshold for slow requests to `server`, and returns the address for HTTP requests.
    pub(super) fn apply(self, server: &mut ServerSettings) -> Result<Option<String>, WrongSetting> {
        server.node.slow_call = self.slow_ms.as_ms();
        if let Some(address) = &self.http {
            if let Some(dirt) = arguments::dirt("--http", OsStr::new(address)) {
                return wrong(dirt);
            }
            check_address("--http", address)?;
        }
        Ok(self.http)
    }
}
