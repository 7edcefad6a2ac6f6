// node-postgres with pg.Pool. See ../pools.py for the arguments and the output.
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const pg = createRequire(`${process.env.MUSTER_NODE_MODULES}/`)("pg");
const PAUSE_MS = 100;
const RETRY_MS = 20;

function withDocumentedSettings(uri) {
  const [, hosts] = uri.match(/\/\/([^/]+)/);
  const uris = hosts.split(",").map((host) => uri.replace(hosts, host));
  let next = 0;
  const pool = new pg.Pool({
    Client: class extends pg.Client {
      constructor(options) {
        super({ ...options, connectionString: uris[next++ % uris.length] });
      }
    },
    connectionTimeoutMillis: 2000,
    query_timeout: 10000, // also limits every statement
    keepAlive: true,
    keepAliveInitialDelayMillis: 1000,
  });
  return pool;
}

async function repeat(name, settings, uri, sql) {
  const pool = settings === "documented" ? withDocumentedSettings(uri) : new pg.Pool({ connectionString: uri });
  pool.on("error", (error) => console.error(error.message));
  // The pool of an application has idle connections, which a failover breaks too.
  await Promise.allSettled(Array.from({ length: pool.options.max }, () => pool.query("SELECT 1")));
  for (;;) {
    try {
      const { rows } = await pool.query({ text: sql, rowMode: "array" });
      console.log(name, `${Date.now()}`, "ok", rows[0][0]);
      await sleep(PAUSE_MS);
    } catch (error) {
      console.log(name, `${Date.now()}`, "error", JSON.stringify(error.message));
      await sleep(RETRY_MS);
    }
  }
}

const jobs = process.argv.slice(2);
while (jobs.length > 0) repeat(...jobs.splice(0, 4));
