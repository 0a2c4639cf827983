//! The values of --mount.

use goat_core::model::volume::SHARED_CONSISTENCY;
use goat_proto::v1;
use goat_system::size::parse_bytes;

/// Parses SOURCE:TARGET[:ro], or docker's form with type=, source= and target=.
pub fn mount(text: &str) -> Result<v1::Mount, String> {
    if text.contains('=') && !text.starts_with('/') {
        return long_mount(text);
    }
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, read_only) = match parts[..] {
        [source, target] | [source, target, "rw"] => (source, target, false),
        [source, target, "ro"] => (source, target, true),
        _ => ("", "", false),
    };
    if source.is_empty() || target.is_empty() {
        return Err("expected SOURCE:TARGET[:ro], as in /srv/data:/data:ro".into());
    }
    Ok(v1::Mount { source: source.into(), target: target.into(), read_only, ..v1::Mount::default() })
}

fn long_mount(text: &str) -> Result<v1::Mount, String> {
    let (mut kind, mut mount) = ("volume".to_owned(), v1::Mount::default());
    let (mut tmpfs, mut volume) = (v1::Tmpfs::default(), v1::VolumeOptions::default());
    for part in split_fields(text)? {
        let (key, value) = part.split_once('=').unwrap_or((&part, "true"));
        let flag = || value.parse::<bool>().map_err(|_| format!("{key}: expected true or false"));
        let pair = || value.split_once('=').map_or((value.into(), String::new()), |(a, b)| (a.into(), b.into()));
        match key {
            "type" => value.clone_into(&mut kind),
            "source" | "src" => mount.source = value.into(),
            "target" | "dst" | "destination" => mount.target = value.into(),
            "readonly" | "ro" => mount.read_only = flag()?,
            "tmpfs-size" => tmpfs.size_bytes = parse_bytes(value).map_err(|error| format!("tmpfs-size: {error}"))?,
            "tmpfs-mode" => tmpfs.mode = u32::from_str_radix(value, 8).map_err(|_| "tmpfs-mode: expected octal")?,
            "volume-driver" => volume.driver = value.into(),
            "volume-opt" => volume.options.extend([pair()]),
            "volume-label" => volume.labels.extend([pair()]),
            "bind-propagation" => mount.propagation = value.into(),
            "consistency" if value == SHARED_CONSISTENCY => mount.shared = true,
            "consistency" => return Err(format!("consistency={value}: expected {SHARED_CONSISTENCY}")),
            "volume-nocopy" => volume.no_copy = flag()?,
            "volume-subpath" => mount.subpath = value.into(),
            _ => {
                return Err(format!(
                    "{key} is not supported; expected type, source, target, readonly, consistency, tmpfs-size, tmpfs-mode, \
                     bind-propagation, volume-driver, volume-opt, volume-label, volume-nocopy or volume-subpath"
                ));
            }
        }
    }
    match kind.as_str() {
        "tmpfs" => mount.tmpfs = Some(tmpfs),
        "volume" if mount.source.is_empty() => mount.volume = Some(volume),
        "volume" => mount.volume = Some(volume).filter(|volume| *volume != v1::VolumeOptions::default()),
        "bind" if mount.source.starts_with('/') => {}
        _ => return Err(format!("type={kind}: expected bind with an absolute path on the node, volume or tmpfs")),
    }
    if mount.target.is_empty() {
        return Err("expected a source and a target, as in type=volume,source=data,target=/data".into());
    }
    Ok(mount)
}

/// Splits at commas. A field in double quotes may contain commas.
fn split_fields(text: &str) -> Result<Vec<String>, String> {
    let (mut fields, mut field, mut is_quoted) = (Vec::new(), String::new(), false);
    for c in text.chars() {
        match c {
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            c => field.push(c),
        }
    }
    fields.push(field);
    if is_quoted { Err("a closing double quote is missing".into()) } else { Ok(fields) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_written_in_two_ways() {
        let short = mount("data:/data:ro").expect("it is valid");
        assert_eq!(mount("type=volume,source=data,target=/data,readonly"), Ok(short.clone()));
        assert_eq!(mount("src=data,dst=/data,ro=true"), Ok(short));
        assert_eq!(mount("type=bind,source=/a,target=/b"), mount("/a:/b"));
        assert!(mount("data").is_err() && mount("data:").is_err() && mount("a:b:c").is_err());
    }

    #[test]
    fn memory_and_drivers_of_volumes_have_their_own_options() {
        let tmpfs = mount("type=tmpfs,target=/run,tmpfs-size=64m,tmpfs-mode=1770").expect("it is valid");
        assert_eq!(tmpfs.tmpfs, Some(v1::Tmpfs { size_bytes: 64 << 20, mode: 0o1770 }));
        let nfs = "type=volume,source=nfs,target=/n,volume-opt=type=nfs,\"volume-opt=o=addr=10.0.0.5,rw\"";
        let options = mount(nfs).expect("it is valid").volume.expect("it has options").options;
        assert_eq!((options["type"].as_str(), options["o"].as_str()), ("nfs", "addr=10.0.0.5,rw"));
        for wrong in ["type=npipe,source=a,target=/b", "type=bind,source=a,target=/b", "type=tmpfs", "a=b,target=/c"] {
            assert!(mount(wrong).is_err(), "{wrong}");
        }
    }
}
