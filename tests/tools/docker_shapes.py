#!/usr/bin/env python3
"""Compares the answers of a Swarm and of GOAT that both have the same stack. tests/tools/docker-api calls this.

    tests/tools/docker_shapes.py SWARM_SOCKET GOAT_SOCKET

Each key that the Swarm sends must be in GOAT's answer with the same type, or be listed in KNOWN. `null` fits every type.
"""

import fnmatch
import json
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

# Lists, with the key of an item's id and the route that describes one item.
LISTS = {
    "/services": ("ID", "/services/{}"),
    "/tasks": ("ID", "/tasks/{}"),
    "/nodes": ("ID", "/nodes/{}"),
    "/networks": ("Id", "/networks/{}"),
    "/configs": ("ID", "/configs/{}"),
    "/secrets": ("ID", "/secrets/{}"),
    "/containers/json": ("Id", "/containers/{}/json"),
}
OTHER_ROUTES = ["/version", "/info", "/swarm", "/images/json"]
# Objects whose keys are names.
MAPS = {"Labels", "Options", "Networks", "Containers", "Ports", "ExposedPorts", "Details", "Runtimes"}
# The routes, and the keys below a common path in their answers, that GOAT lacks; by the reason.
KNOWN: dict[str, list[tuple[str, str, str]]] = {
    "only the daemon of the node knows this": [
        ("/containers", "", "AppArmorProfile Args Driver ExecIDs GraphDriver HostnamePath HostsPath LogPath MountLabel"),
        ("/containers", "", "Path ProcessLabel ResolvConfPath State.Health HostConfig.*"),
        ("/containers", "Config.", "Attach* Domainname Env Healthcheck OnBuild StdinOnce Volumes"),
        ("/containers", "NetworkSettings.", "Sandbox* Networks.NAME.Aliases"),
        ("/networks", "", "Containers.NAME Peers"),
        ("/nodes", "Description.", "Engine.Plugins"),
    ],
    "deprecated, and about Docker's default bridge": [
        ("/containers", "NetworkSettings.", "Bridge EndpointID Gateway GlobalIPv6* HairpinMode IP* LinkLocal* MacAddress Secondary*"),
    ],
    "a manager is no daemon": [
        ("/info", "", "BridgeNf* CPUSet CPUShares Cgroup* *Commit CpuCfs* Debug DefaultRuntime DockerRootDir Driver DriverStatus"),
        ("/info", "", "GenericResources *Proxy IPv4Forwarding Images InitBinary Isolation Kernel* LiveRestoreEnabled LoggingDriver"),
        ("/info", "", "MemoryLimit NEventsListener NFd NGoroutines OSVersion OomKillDisable PidsLimit RegistryConfig* Runtimes"),
        ("/info", "", "SecurityOptions SwapLimit Warnings Plugins.Authorization Plugins.Log"),
        ("/version", "", "BuildTime GitCommit GoVersion KernelVersion"),
    ],
    "GOAT has other settings and certificates": [
        ("/info", "Swarm.Cluster.", "Spec.CAConfig.* Spec.Dispatcher.* Spec.Orchestration.* Spec.Raft.* TLSInfo.CertIssuer*"),
        ("/swarm", "", "Spec.CAConfig.* Spec.Dispatcher.* Spec.Orchestration.* Spec.Raft.* TLSInfo.CertIssuer*"),
        ("/nodes", "Description.", "TLSInfo"),
    ],
    "each node has its own gateway, and there are no drivers": [
        ("/networks", "IPAM.", "Config.Gateway"),
        ("/tasks", "NetworksAttachments.Network.", "DriverState.Options IPAMOptions.Configs.Gateway Spec.IPAMOptions"),
    ],
    "a spec is returned as it was submitted, without empty values and defaults": [
        ("/services", "Spec.", "TaskTemplate.ContainerSpec.Isolation TaskTemplate.ContainerSpec.Privileges.* UpdateConfig.FailureAction"),
        ("/tasks", "Spec.ContainerSpec.", "DNSConfig Init Isolation Privileges.*"),
        ("/tasks", "", "JobIteration Spec.Resources.Limits Spec.Resources.Reservations"),
    ],
}


def get(socket: str, route: str) -> Any:
    command = ["curl", "--silent", "--fail", "--max-time", "30", "--unix-socket", socket, f"http://docker/v1.41{route}"]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


def keys_of(value: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yields the path and the type of a value and of all values in it. The items of a list have the path of the list."""
    if isinstance(value, list):
        yield path, "list"
        for item in value:
            yield from keys_of(item, f"{path}[]")
    elif isinstance(value, dict):
        yield path, "object"
        for key, item in value.items():
            if path.rpartition(".")[2] not in MAPS:
                yield from keys_of(item, f"{path}.{key}")
            elif isinstance(item, dict):
                yield from keys_of(item, f"{path}.NAME")
    else:
        yield path, "int" if isinstance(value, float) else type(value).__name__


def shapes(socket: str) -> dict[str, set[str]]:
    answers = [(route, get(socket, route)) for route in OTHER_ROUTES]
    for route, (key, of_item) in LISTS.items():
        items = get(socket, route)
        answers += [(route, items), *((of_item, get(socket, of_item.format(item[key]))) for item in items)]
    found: dict[str, set[str]] = {}
    for route, answer in answers:
        for path, kind in keys_of(answer, f"{route} "):
            found.setdefault(path, set()).add(kind)
    return found


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    swarm, goat = shapes(sys.argv[1]), shapes(sys.argv[2])
    different = {
        path
        for path, kinds in swarm.items()
        if path not in goat or not (kinds & goat[path] or "NoneType" in kinds | goat[path])
    }
    # The keys within a different one are not listed.
    different = {path for path in different if path.removesuffix("[]").rpartition(".")[0] not in different}
    patterns = [f"{route}* .{path}{key}" for rows in KNOWN.values() for route, path, keys in rows for key in keys.split()]
    unknown = [path for path in different if not any(fnmatch.fnmatch(path.replace("[]", ""), it) for it in patterns)]
    for path in sorted(unknown):
        print(f"{path}: Swarm {sorted(swarm[path])}, GOAT {sorted(goat.get(path, []))}")
    print(f"{len(swarm)} keys of Swarm; {len(different)} differ in GOAT, {len(unknown)} of them unexpectedly")
    sys.exit(bool(unknown))


if __name__ == "__main__":
    main()
