//! A container that does nothing. It runs the host's `sleep` from an empty image, so no image has to be pulled.

use std::path::Path;

use hyper::Method;
use serde_json::{Value, json};

use super::{ask, leftovers};
use crate::engine::{Engine, EngineError};

pub(super) const PROGRAM: &str = "/bin/sleep";
/// The host directories that it needs.
const DIRECTORIES: [&str; 4] = ["/usr", "/bin", "/lib", "/lib64"];

/// Creates an empty image with this name, unless there is one.
pub(super) async fn provide_image(engine: &Engine, image: &str) -> Result<(), EngineError> {
    match ask(engine, "inspecting an image", Method::GET, &format!("/images/{image}/json"), None).await {
        Err(error) if error.is_not_found() => {
            let path = format!("/images/create?fromSrc=-&repo={image}");
            leftovers::command(engine, "creating an empty image", &path, None).await
        }
        known => known.map(drop),
    }
}

/// Adds the image, the program and its restrictions to a container's description.
pub(super) fn put_into(all: &mut Value, image: &str) {
    all["Image"] = json!(image);
    all["Entrypoint"] = json!([PROGRAM, i32::MAX.to_string()]);
    all["StopSignal"] = json!("SIGKILL");
    let host = &mut all["HostConfig"];
    let directories = DIRECTORIES.iter().filter(|directory| Path::new(directory).is_dir());
    host["Binds"] = directories.map(|directory| format!("{directory}:{directory}:ro")).collect();
    host["CapDrop"] = json!(["ALL"]);
    host["SecurityOpt"] = json!(["no-new-privileges"]);
    host["ReadonlyRootfs"] = json!(true);
    host["LogConfig"] = json!({ "Type": "none" });
}
