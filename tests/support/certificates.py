"""Certificates that openssl makes."""

from pathlib import Path

from support.programs import run


def make_certificate(path: Path, names: str, key: str = "ec") -> tuple[Path, Path]:
    """Writes a certificate that signs itself, and its key. `names` are as in DNS:a,IP:b."""
    chain, secret = path.with_suffix(".crt"), path.with_suffix(".key")
    curve = ["-pkeyopt", "ec_paramgen_curve:P-256"] if key == "ec" else []
    extensions = ["-addext", f"subjectAltName={names}", "-addext", "basicConstraints=critical,CA:FALSE"]
    request = ["openssl", "req", "-x509", "-nodes", "-days", "30", "-subj", f"/CN={path.name}", "-newkey", key, *curve]
    run(*request, *extensions, "-out", chain, "-keyout", secret)
    return chain, secret
