//! Calls a method.

use std::time::Duration;

use nebula::{CallError, Executed, Node};
use serde_json::Value;

use crate::cli::CallCommand;
use crate::inspect::not_served;
use crate::output::{self, Output};
use crate::{CommandError, CommandResult, arguments};

pub(crate) async fn call(node: &Node, call: &CallCommand, output: Output) -> CommandResult {
    let name = &call.method;
    let service = match node.cluster().describe(&name.service).await {
        Err(nobody @ CallError::NoProvider(_)) => {
            return Err(not_served(node, &name.service, &nobody).await);
        }
        // Nodes of the first release cannot describe their services.
        described => described.ok(),
    };
    let methods = service.iter().flat_map(|service| &service.methods);
    let method = methods.into_iter().find(|method| method.name == name.method);
    let arguments = arguments::parse(&call.arguments, method).map_err(CommandError::NotRun)?;
    let mut request = node.call_raw(&name.service, &name.method, arguments);
    if let Some(seconds) = call.timeout {
        let timeout = Duration::try_from_secs_f64(seconds);
        let timeout =
            timeout.map_err(|error| CommandError::NotRun(format!("--timeout: {error}")))?;
        request = request.timeout(timeout);
    }
    if let Some(selector) = &call.on {
        request = request.on(selector.clone());
    }
    if !method.is_some_and(|method| method.returns_stream) {
        return output::json(&request.await.map_err(command_error)?, output);
    }
    if let Some(idle) = method.and_then(|method| method.idle) {
        request = request.idle(idle);
    }
    let mut items = request.stream().await.map_err(command_error)?;
    while let Some(item) = items.next().await {
        // One item a line.
        output::json(&item.map_err(command_error)?, Output::Json)?;
    }
    Ok(())
}

/// Converts the error of a call into that of the command.
pub(crate) fn command_error(error: CallError<Value>) -> CommandError {
    if let CallError::App(own) = &error {
        return CommandError::Own(format!("the method returned an error: {own}"));
    }
    match error.executed() {
        Executed::No => CommandError::NotRun(error.to_string()),
        Executed::Yes | Executed::Unknown => CommandError::MayHaveRun(error.to_string()),
    }
}
