//! Replaces the `protobuf-build` crate in raft-proto's build script, through `[patch]`.
//!
//! The original runs `protoc`. It bundles none for Apple Silicon and rejects every version after
//! 3.x. This one feeds the same code generator from a parser written in Rust. It has only the
//! methods that raft-proto calls, and panics on errors, as build scripts do.

use std::path::PathBuf;
use std::{env, fs};

/// Generates Rust modules from `.proto` files.
#[derive(Default)]
pub struct Builder {
    inputs: Vec<PathBuf>,
    includes: Vec<PathBuf>,
}

impl Builder {
    /// A builder without inputs.
    pub fn new() -> Builder {
        Builder::default()
    }

    /// Adds the files of a directory as inputs.
    pub fn search_dir_for_protos(&mut self, directory: &str) -> &mut Builder {
        for entry in fs::read_dir(directory).expect("the directory exists") {
            self.inputs.push(entry.expect("it is readable").path());
        }
        self
    }

    /// Adds directories in which imports are searched.
    pub fn includes(&mut self, directories: &[String]) -> &mut Builder {
        self.includes.extend(directories.iter().map(PathBuf::from));
        self
    }

    /// Changes nothing: the parser has these definitions built in.
    pub fn include_google_protos(&mut self) -> &mut Builder {
        self
    }

    /// Writes the modules and their `mod.rs` to `$OUT_DIR/protos`.
    pub fn generate(&self) {
        let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join("protos");
        fs::create_dir_all(&out).expect("OUT_DIR is writable");
        protobuf_codegen_pure::Codegen::new()
            .out_dir(out)
            .inputs(&self.inputs)
            .includes(&self.includes)
            .customize(protobuf_codegen_pure::Customize {
                gen_mod_rs: Some(true),
                ..Default::default()
            })
            .run()
            .expect("the definitions are valid");
    }
}
