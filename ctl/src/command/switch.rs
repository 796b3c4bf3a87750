//! `gwctl block` and `gwctl maintenance`: switches that no document undoes.

pub(crate) mod block;
pub(crate) mod maintenance;

use model::api::{CommonParameters, NamedSwitch, Operation, SwitchResult};

use crate::{
    client::Call,
    error::{CommandError, check_lagging},
    global::Global,
    output,
    text::sanitize,
};

/// Sends a change, and prints the line that `describe` returns for each switch. Fails if some nodes
/// lag behind.
async fn send<O: Operation<Response = SwitchResult>>(
    global: &Global,
    operation: &O,
    body: &O::Body,
    message: Option<String>,
    describe: impl Fn(&NamedSwitch) -> String,
) -> Result<(), CommandError> {
    let common = CommonParameters {
        message,
        ..CommonParameters::default()
    };
    let client = global.client()?;
    let result = client.send(Call::new(operation, body, &common)).await?;

    output::print(global.output, &result, |result| {
        let lines = result.items.iter().map(describe);
        lines.map(|line| sanitize(&line) + "\n").collect()
    })?;
    output::warn(&result.warnings);
    check_lagging(&result.lagging)
}
