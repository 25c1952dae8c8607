//! `baton product`: lists, describes and exports the built-in products.

use std::path::PathBuf;

use baton_model::diagnostic::closest_name;
use baton_planner::expand::{BuiltInProduct, describe_product};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{CliSession, expand::write_new_files};
use crate::{exit::CliExitStatus, failure::CliError, output::products, products::BUILT_IN};

/// List, describe or export the built-in products
///
/// A product provides the runbooks, probes and settings for one kind of database or application. A group file selects
/// it with "use". Works offline, without a cluster.
#[derive(Debug, Args)]
pub struct ProductArgs {
    #[command(subcommand)]
    command: ProductSubcommand,
}

#[derive(Debug, Subcommand)]
enum ProductSubcommand {
    /// List the built-in products
    List,
    /// Show a product's settings, runbooks and secrets, and an example group file
    Show {
        /// The product, such as postgresql@3. Without a version, the latest
        product: String,
    },
    /// Copy a product's source files to a directory, to customize it
    ///
    /// A group file uses the copy with "use: ./DIRECTORY". Upgrades of Baton do not change the copy.
    Export {
        /// The product, such as postgresql@3. Without a version, the latest
        product: String,
        /// The directory to write to. Existing files are never overwritten
        #[arg(long, value_name = "DIRECTORY")]
        to: PathBuf,
    },
}

impl ProductArgs {
    pub fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        match &self.command {
            ProductSubcommand::List => {
                let all = BUILT_IN.iter().map(|product| describe(*product)).collect::<Result<Vec<_>, _>>()?;
                session.print_result(&all, || products::list(&all, &session.style))?;
            }
            ProductSubcommand::Show { product } => {
                let described = describe(find(product)?)?;
                session.print_result(&described, || products::show(&described, &session.style))?;
            }
            ProductSubcommand::Export { product, to } => {
                let product = find(product)?;
                let origin = format!(
                    "# Keep this line, so that warnings about the original also apply to the copy.\ncopy_of: {}\n",
                    product.id
                );
                let suffix = |name: &str| if name == "product.yaml" { origin.as_str() } else { "" };
                let files: Vec<_> =
                    product.files.iter().map(|(name, text)| (*name, [*text, suffix(name)].concat())).collect();
                write_new_files(session, to, files.iter().map(|(name, text)| (*name, text.as_str())))?;
            }
        }
        Ok(CliExitStatus::Done)
    }
}

pub fn find(written: &str) -> Result<BuiltInProduct, CliError> {
    let name = |product: &BuiltInProduct| product.id.split('@').next().unwrap_or_default();
    BUILT_IN.iter().rfind(|product| product.id == written || name(product) == written).copied().ok_or_else(|| {
        let remedy = match closest_name(written, BUILT_IN.iter().flat_map(|product| [product.id, name(product)])) {
            Some(known) => format!("Did you mean {known}?"),
            None => "Run \"baton product list\".".to_owned(),
        };
        CliError::new(CliExitStatus::Usage, btn::INVALID_ARGUMENT, format!("unknown product {written:?}."), remedy)
    })
}

pub fn describe(product: BuiltInProduct) -> Result<Value, CliError> {
    let mut described = describe_product(product).map_err(|errors| {
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let message = format!("the built-in product {} is invalid: {}.", product.id, errors.join("; "));
        CliError::new(CliExitStatus::Usage, btn::INVALID_FILES, message, "Report this as a bug.")
    })?;
    let examples = product.files.iter().filter(|(name, _)| name.starts_with("example"));
    described["examples"] = examples.map(|(_, text)| json!(text)).collect();
    Ok(described)
}
