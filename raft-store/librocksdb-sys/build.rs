//! Generates Rust declarations from the installed `rocksdb/c.h`, and links the installed library.

use std::env;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// RocksDB, and the libraries that it needs. Only some builds of it use `uring`.
const STATIC_LIBRARIES: [&str; 8] = ["rocksdb", "snappy", "bz2", "lz4", "zstd", "z", "uring", "stdc++"];

/// Functions that the crate `rocksdb` 0.20.1 binds, and that at least one supported release of RocksDB lacks or
/// declares with other parameters: name, and number of parameters that the crate passes. The store calls none of them.
const VARYING_FUNCTIONS: [(&str, usize); 3] = [
    ("rocksdb_block_based_options_set_block_cache_compressed", 2),
    ("rocksdb_options_set_access_hint_on_compaction_start", 2),
    ("rocksdb_options_set_plain_table_factory", 5),
];

fn main() {
    let include = variable("ROCKSDB_INCLUDE_DIR").unwrap_or_else(|| "/usr/include".into());
    let header = PathBuf::from(include).join("rocksdb/c.h");
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed={}", header.display());
    let text = fs::read_to_string(&header).unwrap_or_else(|error| {
        panic!("{}: {error}; install librocksdb-dev, or set ROCKSDB_INCLUDE_DIR", header.display())
    });
    let mut builder = bindgen::Builder::default()
        .header(header.to_str().expect("the path is valid UTF-8"))
        .allowlist_item("rocksdb_.*")
        .ctypes_prefix("libc")
        .derive_debug(false)
        .layout_tests(false);
    for (name, expected) in VARYING_FUNCTIONS {
        println!("cargo:rustc-check-cfg=cfg(has_no_{name})");
        if parameters(&text, name) != Some(expected) {
            println!("cargo:rustc-cfg=has_no_{name}");
            builder = builder.blocklist_function(name);
        }
    }
    let bindings = builder.generate().expect("bindgen reads rocksdb/c.h; it needs libclang (libclang-dev)");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join("bindings.rs");
    bindings.write_to_file(out).expect("OUT_DIR is writable");

    let dir = variable("ROCKSDB_LIB_DIR");
    if let Some(dir) = &dir {
        println!("cargo:rustc-link-search=native={dir}");
    }
    // Optimised programs go to other machines. Tests link faster with the shared library.
    let is_portable = env::var("PROFILE").is_ok_and(|it| it == "release") && env::var("OPT_LEVEL").is_ok_and(|it| it != "0");
    if is_portable && dir.is_none() && find_archive("rocksdb").is_some() {
        link_statically();
    } else {
        println!("cargo:rustc-link-lib=dylib=rocksdb");
    }
}

/// Returns the directory in which the C compiler finds a static library.
fn find_archive(name: &str) -> Option<PathBuf> {
    let output = Command::new("cc").arg(format!("-print-file-name=lib{name}.a")).output().ok()?;
    let path = PathBuf::from(String::from_utf8(output.stdout).ok()?.trim());
    Some(path.parent().filter(|dir| dir.is_absolute())?.to_owned())
}

fn link_statically() {
    for name in STATIC_LIBRARIES {
        match find_archive(name) {
            Some(dir) => {
                println!("cargo:rustc-link-search=native={}", dir.display());
                println!("cargo:rustc-link-lib=static:-bundle={name}");
            }
            None if name == "uring" => {}
            None => panic!("lib{name}.a is missing; install librocksdb-dev and g++, or set ROCKSDB_LIB_DIR"),
        }
    }
}

fn variable(name: &str) -> Option<String> {
    println!("cargo:rerun-if-env-changed={name}");
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the number of parameters of a function in the header, or `None` if it is not declared. No parameter has a
/// function type.
fn parameters(header: &str, name: &str) -> Option<usize> {
    let (_, rest) = header.split_once(&format!(" {name}("))?;
    let (list, _) = rest.split_once(')')?;
    Some(list.split(',').count())
}
