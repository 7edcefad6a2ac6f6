"""Caddy, Traefik and HAProxy, as `bench_ingress.py` configures them. None orders certificates or contacts its vendor.

Each has a static configuration for a list of sites, and one that follows the ready instances of the service `web` and
uses the proxy's own means against failed backends.
"""

import json
import re
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from routes import require_haproxy
from support import require_tool

BACKEND_IP = "10.0.0.2"
DNS = "10.0.0.1:8600"
SRV = "_http._tcp.web.service.muster"


@dataclass(frozen=True)
class Site:
    hosts: list[str]
    # The backend's port. Without one, the backends are the instances of `web`.
    port: int | None
    # The certificate and its key.
    pem: Path


@dataclass(frozen=True)
class Peer:
    name: str
    port: int
    # Writes the configuration for a port and sites into a directory, and returns the command.
    configure: Callable[[Path, int, list[Site]], list[str]]


def caddy(directory: Path, port: int, sites: list[Site]) -> list[str]:
    discovery = (
        f"{{\ndynamic a web.service.muster 8080 {{\nversions ipv4\nrefresh 500ms\nresolvers {DNS}\n}}\n"
        "lb_try_duration 5s\nfail_duration 5s\ntransport http {\ndial_timeout 1s\n}\n}"
    )
    text = "{\nadmin off\nauto_https off\nocsp_stapling off\npersist_config off\nservers {\nprotocols h1 h2\n}\n}\n"
    for site in sites:
        addresses = ", ".join(f"https://{host}:{port}" for host in site.hosts)
        upstream = f"{BACKEND_IP}:{site.port}" if site.port else discovery
        text += f"{addresses} {{\ntls {site.pem} {site.pem}\nreverse_proxy {upstream}\n}}\n"
    (directory / "Caddyfile").write_text(text)
    return [require_tool("caddy"), "run", "--config", str(directory / "Caddyfile")]


def traefik_endpoints(directory: Path) -> str:
    """Returns a service that keeps the instances of `web` in a file that Traefik watches."""
    return f"""[[service]]
name = "traefik-endpoints"
mode = "everywhere"
placement = {{ require = ["node == n1"] }}
[[service.task]]
name = "main"
exec = {{ command = ["sleep", "86400"] }}
[[service.task.files]]
path = "{directory}/dynamic/web.toml"
endpoints = ["web"]
on_change = "none"
content = '''
[http.services.web.loadBalancer]
healthCheck = {{ path = "/health", interval = "1s", timeout = "900ms" }}
servers = [{{% for e in endpoints["web"] %}} {{ url = "http://{{{{ e.address_port.http }}}}" }}, {{% endfor %}}]
'''
"""


def traefik(directory: Path, port: int, sites: list[Site]) -> list[str]:
    routers: dict[str, object] = {}
    services: dict[str, object] = {}
    for site in sites:
        service = f"port{site.port}" if site.port else "web"
        if site.port:
            services[service] = {"loadBalancer": {"servers": [{"url": f"http://{BACKEND_IP}:{site.port}"}]}}
        retry = {} if site.port else {"middlewares": ["retry"]}
        for host in site.hosts:
            routers[host.replace(".", "-")] = {"rule": f"Host(`{host}`)", "service": service, "tls": {}, **retry}
    middlewares = {"retry": {"retry": {"attempts": 4, "initialInterval": "100ms"}}}
    http = {"routers": routers, "middlewares": middlewares, **({"services": services} if services else {})}
    certificates = [{"certFile": str(pem), "keyFile": str(pem)} for pem in {site.pem for site in sites}]
    dynamic = directory / "dynamic"
    dynamic.mkdir(exist_ok=True)
    # JSON is valid YAML.
    (dynamic / "sites.yaml").write_text(json.dumps({"http": http, "tls": {"certificates": certificates}}))
    return [
        require_tool("traefik"),
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        f"--entryPoints.https.address=:{port}",
        f"--providers.file.directory={dynamic}",
        "--providers.providersThrottleDuration=500ms",
        "--serversTransport.forwardingTimeouts.dialTimeout=1s",
    ]


def haproxy(directory: Path, port: int, sites: list[Site]) -> list[str]:
    discovery = f"""retry-on conn-failure empty-response
  option redispatch 1
  option srvtcpka
  srvtcpka-idle 1s
  srvtcpka-intvl 1s
  srvtcpka-cnt 2
  default-server tcp-ut 2s pool-purge-delay 250ms
  server-template web 8 {SRV} resolvers muster resolve-prefer ipv4 init-addr none"""
    (directory / "certificates").write_text("".join(f"{pem}\n" for pem in {site.pem for site in sites}))
    (directory / "hosts").write_text("".join(f"{host} site{site.port}\n" for site in sites for host in site.hosts))
    text = f"""global
  maxconn 4000
resolvers muster
  nameserver n1 {DNS}
  accepted_payload_size 1232
  timeout resolve 250ms
  timeout retry 250ms
  hold obsolete 0s
defaults
  mode http
  timeout connect 1s
  timeout client 60s
  timeout server 60s
  option forwardfor
  balance roundrobin
frontend https
  bind :{port} ssl crt-list {directory}/certificates alpn h2,http/1.1
  use_backend %[req.hdr(host),field(1,:),lower,map({directory}/hosts)]
"""
    for site in sites:
        text += f"backend site{site.port}\n  {f'server one {BACKEND_IP}:{site.port}' if site.port else discovery}\n"
    (directory / "haproxy.cfg").write_text(text)
    return [require_haproxy(), "-db", "-f", str(directory / "haproxy.cfg")]


def haproxy_like(ingress: Path) -> Peer:
    """Returns an HAProxy for one site, with the settings and request rules in the directory of a running ingress."""

    def configure(directory: Path, port: int, sites: list[Site]) -> list[str]:
        [site] = sites
        for path in filter(Path.is_file, ingress.iterdir()):
            shutil.copy(path, directory)
        text = (ingress / "haproxy.cfg").read_text().partition("\nbackend ")[0]
        text = re.sub(r"(?ms)^ *\.if .*?\.endif\n", "", text)
        text = re.sub(r"(?m)^ *(bind|default_backend) .*\n", "", text)
        bind = f"bind :{port} ssl crt {site.pem} alpn h2,http/1.1"
        text = text.replace("\nfrontend ingress\n", f"\nfrontend ingress\n  {bind}\n")
        backend = (ingress / "paths.map").read_text().split()[1]
        text += f"\nbackend {backend}\n  http-reuse always\n  server one {BACKEND_IP}:{site.port}\n"
        (directory / "haproxy.cfg").write_text(text)
        # Muster starts its HAProxy with this setting of the allocator.
        allocator = ["env", f"MALLOC_TRIM_THRESHOLD_={16 << 20}"]
        return [*allocator, require_haproxy(), "-db", "-n", "4000", "-C", str(directory), "-f", "haproxy.cfg"]

    return Peer("HAProxy, same rules", 8444, configure)


PEERS = [Peer("Caddy", 8441, caddy), Peer("Traefik", 8442, traefik), Peer("HAProxy", 8443, haproxy)]
