//! Command line and terminal helpers. Output errors are ignored.

use std::{
    fmt::Display,
    io::{self, Write},
};

use clap::Command;

/// Replaces the Markdown links in help texts with their text. The links are for the docs, which are
/// generated from the same texts.
pub(crate) fn without_links(command: Command) -> Command {
    command
        .mut_args(
            |argument| match argument.get_help().map(ToString::to_string) {
                Some(help) => argument.help(strip_links(&help)),
                None => argument,
            },
        )
        .mut_subcommands(without_links)
}

/// Turns `see [the guide](url).` into `see the guide.`
fn strip_links(mut markdown: &str) -> String {
    let mut plain = String::new();
    while let Some((start, end)) = markdown.split_once("](")
        && let Some((before, text)) = start.rsplit_once('[')
        && let Some((_, after)) = end.split_once(')')
    {
        plain.extend([before, text]);
        markdown = after;
    }
    plain + markdown
}

/// Writes a line to the standard output.
pub(crate) fn print(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Writes the reason for an exit to the standard error.
pub(crate) fn print_error(line: impl Display) {
    base::stderr::write_fatal(format_args!("gwnode: {line}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_replaced_with_their_text() {
        let help = "Address for [TLS](tls.md) (and [TCP routes](tcp.md#a)) [default: none]";
        assert_eq!(
            strip_links(help),
            "Address for TLS (and TCP routes) [default: none]"
        );
    }
}
