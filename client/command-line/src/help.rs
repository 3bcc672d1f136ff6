//! Keeps the help of `-h` to about one screen. `--help` and the `man` pages have everything.

use clap::Arg;

/// For [`clap::Command::mut_args`]: `-h` shows only the options with these long names, and only the first
/// sentence of each.
pub fn usual(names: &[&str]) -> impl Fn(Arg) -> Arg {
    move |option| {
        let (Some(name), Some(help)) = (option.get_long(), option.get_help()) else { return option };
        let (is_usual, short) = (names.contains(&name), summary(&help.to_string()));
        // Also for a hidden option: without a long help, the `man` page would have no text for it.
        let long = option.get_long_help().unwrap_or(help).clone();
        option.help(short).long_help(long).hide_short_help(!is_usual)
    }
}

/// The text up to the first full stop or semicolon, and the default if the text ends with one.
fn summary(help: &str) -> String {
    let (text, default) = help.split_at(help.find(" [default").unwrap_or(help.len()));
    let end = [". ", "; "].into_iter().filter_map(|mark| text.find(mark)).min();
    format!("{}{default}", &text[..end.unwrap_or(text.len())])
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::reference::Reference;

    #[derive(Parser)]
    #[command(mut_args = usual(&["often"]))]
    struct Program {
        /// First. Second [default: none]
        #[arg(long)]
        often: Option<u8>,
        /// Third
        #[arg(long)]
        seldom: bool,
    }

    #[test]
    fn what_the_short_help_leaves_out_is_in_the_long_one_and_in_the_man_page() {
        let short = Program::command().render_help().to_string();
        assert!(short.contains("First [default: none]") && !short.contains("seldom"), "{short}");
        let page = Reference::Man { command: Vec::new() }.render::<Program>().unwrap();
        for text in [Program::command().render_long_help().to_string(), String::from_utf8(page).unwrap()] {
            assert!(text.contains("First. Second") && text.contains("Third"), "{text}");
        }
    }
}
