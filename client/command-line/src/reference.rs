//! Prints a program's shell completions and `man` pages. The program itself does this, so they always match
//! its version.

use clap::{CommandFactory, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;

/// The commands that print shell completions and `man` pages.
#[derive(Subcommand, Clone, Debug)]
pub enum Reference {
    /// Print the completion script for a shell
    Completions {
        /// The shell that will run the script
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Print the man page of this program, or of a command
    Man {
        /// The command, in one or more words
        #[arg(value_name = "COMMAND")]
        command: Vec<String>,
    },
}

impl Reference {
    /// Returns the shell completions or the `man` page of the program whose command line is `C`.
    ///
    /// # Errors
    ///
    /// Returns an error message of one line if the program has no such command.
    pub fn render<C: CommandFactory>(&self) -> Result<Vec<u8>, String> {
        let mut program = C::command();
        program.build();
        let source = format!("{} {}", program.get_name(), program.get_version().unwrap_or_default());
        let mut text = Vec::new();
        match self {
            Self::Completions { shell } => {
                let name = program.get_name().to_owned();
                clap_complete::generate(*shell, &mut program, name, &mut text);
            }
            Self::Man { command } => {
                let mut page = program;
                for name in command {
                    let found = page.find_subcommand(name).cloned();
                    page =
                        found.ok_or_else(|| format!("there is no command \"{name}\": --help lists them"))?;
                }
                let page = Man::new(page).source(source);
                page.render(&mut text).map_err(|error| format!("the man page cannot be written: {error}"))?;
            }
        }
        Ok(text)
    }
}
