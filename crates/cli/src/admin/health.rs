//! `piccolo health`: the readiness of one node, as `/readyz` reports it.

use std::io::{self, Write};

use anyhow::{Result, bail};
use resp::Value;
use serde_json::json;

use super::{Ended, NodeToAsk};
use crate::control::{self, Control};

/// Prints whether the node is ready; [`Ended::NotOk`] if it is not.
///
/// # Errors
/// The node cannot be reached, or does not know the command.
pub fn health(node: &NodeToAsk) -> Result<Ended> {
    // An outdated password must not make a healthy node look dead.
    let target = node.target()?.anonymous();
    let reason = match Control::connect(&target)?.exchange(&[b"PICCOLO", b"HEALTH"])? {
        Value::Simple(_) => None,
        Value::Error(text) => match text.split_once(' ') {
            Some(("NOTREADY" | "LOADING", reason)) => Some(reason.to_owned()),
            _ => {
                return Err(control::refused(
                    &target.to_string(),
                    "PICCOLO HEALTH",
                    &text,
                ));
            }
        },
        other => bail!("unexpected reply to PICCOLO HEALTH from {target}: {other:?}"),
    };
    let line = match &reason {
        _ if node.json => json!({ "ready": reason.is_none(), "reason": reason }).to_string(),
        None => "ready".to_owned(),
        Some(reason) => format!("not ready: {reason}"),
    };
    let printed = writeln!(io::stdout(), "{line}");
    // A closed pipe must not turn a failed check into success.
    if reason.is_some() {
        return Ok(Ended::NotOk);
    }
    printed?;
    Ok(Ended::Well)
}
