//! `baton-pwsh`: accepts PowerShell's command line and simulates one cmdlet of the Lync management shell.
//!
//! It is **not** PowerShell, and shares no code with Baton's script builder. It verifies that Baton calls the right
//! cmdlets with the right parameters, and handles every way in which the real cmdlets can fail. It cannot verify that
//! the script works on a real PowerShell.
//!
//! Its files are in the directory of the path by which it was invoked. `lync.json` holds the state (see [`world`]),
//! `lync-faults.json` lists the pending faults (see [`fault`]), and `lync-calls.jsonl` logs the calls.

use std::{io::Write, path::Path, process::ExitCode};

use serde_json::{Value, json};

mod cmdlet;
mod command_line;
mod fault;
mod parameter;
mod script;
mod world;

use fault::CmdletFault;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().collect();
    let program = Path::new(arguments.first().map_or("", String::as_str));
    let directory = program.parent().map(Path::to_owned).unwrap_or_default();
    match run(&arguments, &directory) {
        Ok(exit_code) => exit_code,
        Err(error) => {
            eprintln!("baton-pwsh: {error}");
            ExitCode::from(64)
        }
    }
}

fn run(arguments: &[String], directory: &Path) -> Result<ExitCode, String> {
    let text = command_line::encoded_command(arguments.get(1..).unwrap_or_default())?;
    let call = script::read(&text)?;
    let mut world = world::LyncTopologyStore::open(directory)?;
    world.log_call(&call)?;
    let fault = fault::take(directory, &call.cmdlet)?;
    if let Some(CmdletFault::Slow { milliseconds }) = &fault {
        std::thread::sleep(std::time::Duration::from_millis(*milliseconds));
    }
    match &fault {
        Some(CmdletFault::Silent) => return Ok(ExitCode::SUCCESS),
        Some(CmdletFault::DieBefore) => std::process::abort(),
        Some(CmdletFault::Terminating { message }) => {
            return Ok(reply(Err(vec![(message.clone(), "Injected".to_owned())]), Value::Null));
        }
        _ => {}
    }
    let outcome = match world.check_modules(&call.modules) {
        Ok(()) => cmdlet::invoke(&call, &mut world.state),
        Err(error) => Err(error),
    };
    if outcome.is_ok() {
        if !call.cmdlet.starts_with("Get-") {
            *world.state.performed.entry(call.cmdlet.clone()).or_default() += 1;
        }
        world.save()?;
    }
    match fault {
        Some(CmdletFault::DieAfter) => std::process::abort(),
        // The cmdlet writes an error and continues, so its result is returned as well.
        Some(CmdletFault::NonTerminating { message }) => {
            let (result, mut errors) = match outcome {
                Ok(result) => (result, Vec::new()),
                Err(error) => (Value::Null, vec![error]),
            };
            errors.push((message, "NonTerminating".to_owned()));
            Ok(reply(Err(errors), result))
        }
        Some(CmdletFault::Chatty) => {
            println!("WARNING: the topology document is older than this shell\r\n");
            Ok(reply(outcome.map_err(|error| vec![error]), Value::Null))
        }
        _ => Ok(reply(outcome.map_err(|error| vec![error]), Value::Null)),
    }
}

/// Prints the cmdlet's result in the format that Baton's PowerShell script would print.
fn reply(outcome: Result<Value, Vec<cmdlet::CmdletError>>, partial_result: Value) -> ExitCode {
    let (ok, result, errors) = match outcome {
        Ok(result) => (true, result, Vec::new()),
        Err(errors) => (false, partial_result, errors),
    };
    let errors: Vec<Value> = errors.iter().map(|(message, id)| json!({ "message": message, "id": id })).collect();
    // Format the JSON by hand, so that the keys are in the same order as in the output of Baton's real script.
    let text = format!(
        "{{\"baton\":1,\"ok\":{ok},\"result\":{result},\"errors\":{}}}",
        serde_json::to_string(&errors).expect("text")
    );
    let ascii: String = text
        .encode_utf16()
        .map(|unit| match u8::try_from(unit) {
            Ok(byte @ 0x20..=0x7e) => char::from(byte).to_string(),
            _ => format!("\\u{unit:04x}"),
        })
        .collect();
    let mut out = std::io::stdout().lock();
    let _ = write!(out, "{ascii}\r\n").and_then(|()| out.flush());
    ExitCode::from(u8::from(!ok))
}
