//! Defines groups like `shop` under other names, so that several cases can share one installation.

use baton_system_tests::{TestInstallation, procedure::write};

/// Writes and applies a group on the hosts of `shop`. `more` holds extra lines for the group file.
pub fn define_group(world: &TestInstallation, name: &str, more: &str, runbooks: &[(&str, &str)]) {
    write(world, more, runbooks);
    let text = world.read("shop.yaml").replacen("group: shop", &format!("group: {name}"), 1);
    world.write(&format!("{name}.yaml"), &text);
    world.apply(name);
}
