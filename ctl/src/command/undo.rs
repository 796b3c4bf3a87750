//! `gwctl revert`, `gwctl rollback` and `gwctl confirm`.

use clap::Args;
use model::{
    Kind, Revision,
    api::{
        self, CommonParameters, ConfirmRequest, Operation, Revert, Rollback, UndoRequest,
        WriteResult,
    },
};

use crate::{
    client::Call,
    command::{
        apply::parse_kept_kind,
        team::note_omitted_teams,
        write::{GuardOptions, WriteOptions, unprotect_parameter},
    },
    error::CommandError,
    global::Global,
    output::{
        self,
        changes::{ask_for_confirmation, report_plan},
    },
};

/// The options of `gwctl revert` and `gwctl rollback`.
#[derive(Debug, Args)]
pub(crate) struct Undo {
    /// Revision, as `gwctl history` shows it.
    revision: u64,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    guard_options: GuardOptions,
    #[command(flatten)]
    write_options: WriteOptions,
}

impl Undo {
    /// Undoes one change.
    pub(crate) async fn revert(self, global: &Global) -> Result<(), CommandError> {
        self.run(global, Revert {}, "Revert", &[]).await
    }

    /// Shows the plan and prompts with `verb`, unless `--yes` is given. Then makes the change.
    async fn run(
        self,
        global: &Global,
        operation: impl Operation<Body = UndoRequest, Response = WriteResult>,
        verb: &str,
        keep: &[Kind],
    ) -> Result<(), CommandError> {
        let client = global.client()?;
        let revision = Revision(self.revision);
        let common = self.guard_options.parameters(&self.write_options, global);
        let build_call = |request: UndoRequest| Call::new(&operation, &request, &common);

        let mut base_revision = None;
        if !self.yes {
            let plan = build_call(UndoRequest {
                revision,
                keep: keep.to_vec(),
                dry_run: true,
            });
            let planned = client.send(plan).await?;
            if planned.counts.total() == 0 {
                return report_plan(global.output, &planned);
            }
            if !ask_for_confirmation(global.output, &planned, verb)? {
                return output::write("Nothing was changed.\n");
            }
            // Pin the revision, so that only the confirmed changes are applied.
            base_revision = Some(planned.revision.0);
        }

        let call = build_call(UndoRequest {
            revision,
            keep: keep.to_vec(),
            dry_run: false,
        });
        let applied = client.send(call.if_match(base_revision)).await?;
        self.guard_options.report(global, &applied).await
    }
}

/// The options of `gwctl rollback`.
#[derive(Debug, Args)]
pub(crate) struct RollBack {
    #[command(flatten)]
    undo: Undo,
    /// Don't change the objects of these kinds, such as `consumers`.
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = parse_kept_kind)]
    keep: Vec<Kind>,
}

impl RollBack {
    /// Restores the objects of one owner to an earlier revision.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        self.undo
            .run(global, Rollback {}, "Roll back", &self.keep)
            .await?;
        note_omitted_teams(&global.client()?, "rollback").await;
        Ok(())
    }
}

/// The options of `gwctl confirm`.
#[derive(Debug, Args)]
pub(crate) struct ConfirmChange {
    /// Revision to keep. By default, the open change.
    revision: Option<u64>,
    /// Apply the save that `gwnode serve` has refused, although it ends the protection of these
    /// routes. The node's log has the names.
    #[arg(
        long,
        value_name = "ROUTE|POLICY",
        value_delimiter = ',',
        conflicts_with = "revision"
    )]
    unprotect: Vec<String>,
}

impl ConfirmChange {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let request = ConfirmRequest {
            revision: self.revision.map(Revision),
        };
        let common = CommonParameters {
            unprotect: unprotect_parameter(&self.unprotect),
            ..CommonParameters::default()
        };
        let call = Call::new(&api::ConfirmChange {}, &request, &common);
        let confirmed = global.client()?.send(call).await?;
        output::print(global.output, &confirmed, |confirmed| {
            if self.unprotect.is_empty() {
                format!("Revision {} stays\n", confirmed.revision)
            } else {
                format!("Done at revision {}\n", confirmed.revision)
            }
        })
    }
}
