"""A Compose project with a built web image, a worker, a further container, PostgreSQL and Redis.

Its images contain only scripts. They run the Python and the psql of the host.
"""

from pathlib import Path

PASSWORD = "first-password"  # noqa: S105
SERVER = r"""import http.server, os, socket, subprocess, sys, urllib.request
def sql(statement):
    psql = ["/usr/lib/postgresql/15/bin/psql", "-XAtqw", os.environ["DATABASE_URL"], "-c", statement]
    return subprocess.check_output(psql)
def count():
    with socket.create_connection(("cache", 6379), 10) as redis:
        redis.sendall(b"INCR visits\r\n")
        return b"%d" % int(redis.recv(99)[1:])
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        pages = {
            "health": lambda: b"ok",
            "version": lambda: open("/version", "rb").read() + open("/greeting", "rb").read(),
            "items": lambda: sql("TABLE items"),
            "add": lambda: sql("INSERT INTO items VALUES (%d)" % int(self.path.split("/")[2])) + count(),
            "search": lambda: urllib.request.urlopen("http://search:7700/", timeout=3).read(),
        }
        body = pages[self.path.split("/")[1]]()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
if sys.argv[1] == "migrate":
    sql("CREATE TABLE IF NOT EXISTS items (id int)")
elif sys.argv[1] == "work":
    print("worker starts with", open("/version").read(), sql("SELECT user"), flush=True)
    __import__("signal").pause()
elif sys.argv[1] == "serve":
    http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""
SEARCH = """import http.server
print("search starts", flush=True)
http.server.ThreadingHTTPServer(("", 7700), http.server.SimpleHTTPRequestHandler).serve_forever()
"""
COMPOSE = """
x-programs: &programs [/usr:/usr:ro, /lib:/lib:ro, /lib64:/lib64:ro, ./greeting:/greeting]
x-environment: &environment
  DATABASE_URL: postgres://site:${DB_PASSWORD}@db:5432/shop
  SEARCH: search:7700
services:
  web:
    build: app
    command: [serve]
    environment: *environment
    volumes: *programs
    depends_on: [db, cache]
    ports: ["8000:8000"]
    deploy: { replicas: 2 }
    x-muster:
      host: ${SITE}
      certificate: ${CERTIFICATE}
      health: /health
      release: [migrate]
  worker:
    build: app
    command: [work]
    environment: { DATABASE_URL: "postgres://site:${DB_PASSWORD}@db/shop" }
    volumes: *programs
  search:
    build: search
    volumes: *programs
  note:
    build: search
    entrypoint: [/usr/bin/echo, note ends]
    volumes: *programs
  db:
    image: postgres:15
    environment: { POSTGRES_USER: site, POSTGRES_DB: shop, POSTGRES_PASSWORD: "${DB_PASSWORD}" }
    volumes: [data:/var/lib/postgresql/data]
    x-muster: { managed: true }
  cache:
    image: redis:7
    x-muster: { managed: true }
volumes:
  data:
"""


def variables(site: str, certificate: str, password: str = PASSWORD) -> str:
    """Returns the text of an environment file."""
    return f"SITE={site}\nCERTIFICATE={certificate}\nDB_PASSWORD={password}\n"


def write_project(directory: Path, site: str, certificate: str) -> None:
    """Creates the project, whose name is that of the directory."""
    for name, script in (("app", SERVER), ("search", SEARCH)):
        (directory / name).mkdir(parents=True)
        (directory / name / "main.py").write_text(script)
        (directory / name / "version").write_text("1")
        dockerfile = 'FROM scratch\nCOPY main.py version /\nENTRYPOINT ["/usr/bin/python3", "/main.py"]\n'
        (directory / name / "Dockerfile").write_text(dockerfile)
    (directory / "compose.yaml").write_text(COMPOSE)
    (directory / "greeting").write_text(" hello")
    (directory / ".env").write_text(variables(site, certificate))
