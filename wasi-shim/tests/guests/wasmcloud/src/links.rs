//! Chooses a link for the key-value store, in both versions of `wasmcloud:bus`.

use script::{Result, Show as _, show};
use wasmcloud_component::wasmcloud::bus::lattice;

use self::wasmcloud::bus::lattice as first;

wit_bindgen::generate!({
    inline: "package wasmcloud:bus@1.0.0;
        interface lattice {
            resource call-target-interface { constructor(namespace: string, %package: string, %interface: string); }
            set-link-name: func(name: string, interfaces: list<call-target-interface>);
        }
        world links { import lattice; }",
});

pub fn choose(name: &str) -> Result {
    let target = || lattice::CallTargetInterface::new("wasi", "keyvalue", "store");
    drop(target());
    show(lattice::set_link_name(name, vec![target()]))
}

pub fn choose_in_first_version(name: &str) -> Result {
    Ok(first::set_link_name(name, vec![first::CallTargetInterface::new("wasi", "keyvalue", "store")]).show())
}
