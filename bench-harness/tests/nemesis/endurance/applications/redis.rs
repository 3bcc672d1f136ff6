//! A connection to the Redis proxy.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use anyhow::{Result, bail, ensure};
use quorate_client::redis::resp::{self, Answers, Reply};

use crate::support::WAIT_MAX;

pub(crate) struct Redis {
    stream: BufReader<TcpStream>,
    pipeline: Vec<u8>,
    commands: usize,
}

impl Redis {
    pub(crate) fn connect(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        // The proxy's own timeout comes first.
        stream.set_read_timeout(Some(2 * WAIT_MAX))?;
        stream.set_write_timeout(Some(2 * WAIT_MAX))?;
        Ok(Self { stream: BufReader::with_capacity(256 << 10, stream), pipeline: Vec::new(), commands: 0 })
    }

    /// Adds a command to the pipeline.
    pub(crate) fn push(&mut self, name: &str, key: &str, arguments: &[&[u8]]) {
        resp::command(&[&[name.as_bytes(), key.as_bytes()], arguments].concat(), &mut self.pipeline);
        self.commands += 1;
    }

    /// Sends the pipeline, and reads all replies. Fails if one of them is an error.
    pub(crate) fn send(&mut self) -> Result<Vec<Reply>> {
        let commands = std::mem::take(&mut self.commands);
        self.stream.get_mut().write_all(&std::mem::take(&mut self.pipeline))?;
        let mut answers = Answers::default();
        let mut input = Vec::new();
        let mut replies = Vec::new();
        while replies.len() < commands {
            let bytes = input.write(self.stream.fill_buf()?)?;
            ensure!(bytes > 0, "the proxy has closed the connection");
            self.stream.consume(bytes);
            let mut rest = &input[..];
            while let Some(reply) = answers.next(&mut rest, 2 << 20, usize::MAX)? {
                replies.push(reply);
            }
            input = rest.to_vec();
        }
        let check = |reply| match reply {
            Reply::Error(text) => bail!("{text}"),
            reply => Ok(reply),
        };
        replies.into_iter().map(check).collect()
    }
}
