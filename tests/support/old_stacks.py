"""Stacks that released programs have deployed, and the same files under today's `apply`."""

from pathlib import Path

from support.mixed_cluster import MixedCluster
from support.releases import SECOND_RELEASE, THIRD_RELEASE

APPLY = "apply -f my_shop --resolve-image never --monitor 0"
# Today's rules for a new stack would change the name, the volumes, the paths and the defaults, and read the override file.
FORMAT_12_FILES = {
    "compose.yaml": """
services:
  idle:
    image: registry.invalid/app:1
    build: .
    container_name: shop_idle
    deploy: {replicas: 0}
    ports: ["8080:80"]
    volumes: [rows:/rows, /anonymous, ./conf:/etc/app:ro]
    healthcheck: {test: "true"}
    secrets: [key]
    env_file: app.env
  running: {entrypoint: [/bin/sleep, "100000"], x-goat: {driver: process}}
volumes: {rows: }
secrets: {key: {content: a}, unused: {content: b}}
""",
    "compose.override.yaml": "services: {running: {environment: {A: b}}}\n",
    "app.env": "PLAIN=1\n",
    "conf/app.conf": "first\n",
}
# These rules apply from format 13 on, and `build` would need Docker.
FORMAT_13_FILES = FORMAT_12_FILES | {"compose.yaml": FORMAT_12_FILES["compose.yaml"].replace("    build: .\n", "")}
# The project of each release that has `apply`.
PROJECTS = {SECOND_RELEASE: FORMAT_12_FILES, THIRD_RELEASE: FORMAT_13_FILES}


def deploy(cluster: MixedCluster, commit: str, old: Path) -> None:
    for name, text in PROJECTS[commit].items():
        path = cluster.root / "my_shop" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    cluster.goatctl_line(APPLY, programs=old)


def check_unchanged(cluster: MixedCluster, today: Path) -> None:
    plan = cluster.goatctl_line(APPLY, programs=today)
    assert "nothing to do" in plan and "+" not in plan, plan


def check_misread_value_is_corrected(cluster: MixedCluster, old: Path, today: Path) -> None:
    def password() -> str:
        return str(cluster.read("service", "inspect", "my-shop-idle", programs=today)["spec"]["env"]["PASSWORD"])

    (cluster.root / "my_shop/app.env").write_text("PASSWORD=pa$$word\n")
    cluster.goatctl_line(APPLY, programs=old)
    assert password() == "pa"
    plan = cluster.goatctl_line(APPLY, programs=today)
    assert "PASSWORD" in plan and "word" not in plan and password() == "pa$word", plan
