//! Explains the reason codes of failed and refused requests. The explanations come from the node,
//! because its policy types can add reasons.

use model::api::{ListReasons, ReasonHelp};

use super::Client;
use crate::{
    output::{Format, fit::line_width},
    text::paragraph,
};

/// The help texts that were not printed yet. Each is printed at most once.
#[derive(Debug, Default)]
pub(crate) struct Legend(Vec<ReasonHelp>);

impl Client {
    /// Fetches the texts of the reasons. The legend is empty if the output is for programs, or if
    /// the request fails.
    pub(crate) async fn legend(&self, format: Format) -> Legend {
        if format != Format::Table {
            return Legend::default();
        }
        match Box::pin(self.call(&ListReasons {})).await {
            Ok(reasons) => Legend(reasons.items),
            Err(_) => Legend::default(),
        }
    }
}

impl Legend {
    /// Formats the meaning and the next step of each reason, unless an earlier call has.
    pub(crate) fn explain(&mut self, reasons: impl IntoIterator<Item: AsRef<str>>) -> String {
        let mut text = String::new();
        for reason in reasons {
            let reason = reason.as_ref();
            let Some(position) = self.0.iter().position(|help| help.reason == reason) else {
                continue;
            };

            let ReasonHelp { meaning, next, .. } = self.0.swap_remove(position);
            text.push('\n');
            text += &paragraph("", &format!("{reason}: {meaning}"), line_width());
            text += &paragraph("    ", &format!("Next: {next}"), line_width());
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_that_occurs_is_explained_once() {
        let help = |reason: &str| ReasonHelp {
            reason: reason.to_owned(),
            code: "denied".to_owned(),
            meaning: "It is late.".to_owned(),
            next: "Hurry.".to_owned(),
        };
        let mut legend = Legend(vec![help("a"), help("b")]);
        assert_eq!(
            legend.explain(["b", "(target)", "b"]),
            "\nb: It is late.\n    Next: Hurry.\n"
        );
        assert_eq!(legend.explain(["b"]), "");
    }
}
