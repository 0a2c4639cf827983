"""A stack that the programs of format 12 have deployed, and the same files under today's `apply`."""

from pathlib import Path

from cluster import Cluster

APPLY = "apply -f my_shop --resolve-image never --monitor 0"
# Today's rules for a new stack would change the name, the volumes, the paths and the defaults, and read the override file.
FILES = {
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


def deploy(cluster: Cluster, old: Path) -> None:
    for name, text in FILES.items():
        path = cluster.root / "my_shop" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    cluster.goatctl(APPLY, old)


def check_unchanged(cluster: Cluster, today: Path) -> None:
    plan = cluster.goatctl(APPLY, today)
    assert "nothing to do" in plan and "+" not in plan, plan


def check_misread_value_is_corrected(cluster: Cluster, old: Path, today: Path) -> None:
    def password() -> str:
        return str(cluster.read("service inspect my-shop-idle", today)["spec"]["env"]["PASSWORD"])

    (cluster.root / "my_shop/app.env").write_text("PASSWORD=pa$$word\n")
    cluster.goatctl(APPLY, old)
    assert password() == "pa"
    plan = cluster.goatctl(APPLY, today)
    assert "PASSWORD" in plan and "word" not in plan and password() == "pa$word", plan
