import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { inspect } from "node:util";

import { Client, type ClientOptions, type LockOptions } from "leasehold";

import { evaluate } from "./support/native.js";
import { eventually, freePort, temporaryDirectory } from "./support/process.js";
import { listen, rewrite } from "./support/proxy.js";
import { client, LONG, Service, Tokens } from "./support/service.js";

describe("settings", { concurrency: 3 }, () => {
  test("invalid options are refused, and the message hides secrets", () => {
    const cases: [unknown, RegExp][] = [
      [{ url: "localhost:7421" }, /must have the form http:\/\/HOST:PORT/],
      [{ url: "http://a,b" }, /must have the form/],
      [{ url: "https://ann:secret@locks" }, /pass a secret as `bearerToken`/],
      [{ url: "http://a?min_in_flight=1&token=secret" }, /an option other than `min_in_flight`/],
      [{ url: "http://a?min_in_flight=1?token=secret" }, /a second `\?`/],
      ...["", "0", "65537", "1.5", "secret", "1&min_in_flight=2"].map((value): [unknown, RegExp] => [
        { url: `http://a?min_in_flight=${value}` },
        /from 1 to 65536/,
      ]),
      [{ url: [] }, /`url` is empty/],
      [{ token: "secret" }, /unknown option `token`; the options are: url, bearerToken/],
      [{ bearerToken: "Bearer secret" }, /not one word/],
      [{ bearerToken: "secret", bearerTokenFile: "file" }, /remove one/],
      [{ url: "https://locks", tls: { ca: "/etc/ca.pem" } }, /not its path/],
      [{ url: "https://locks", tls: { key: "-----BEGIN secret" } }, /`tls` is not usable/],
      [{ tls: {} }, /use https:/],
    ];
    for (const [options, message] of cases) {
      const isRight = (error: Error) => message.test(error.message) && !/secret(?! as)/.test(inspect(error));
      assert.throws(() => new Client(options as ClientOptions), isRight);
    }
  });

  test("invalid arguments fail at once, instead of waiting for a busy lock", async (t) => {
    const locks = (await Service.start(t)).client();
    await locks.acquire("job", LONG);
    const cases: [unknown, RegExp][] = [
      [{ wait_ms: 0 }, /unknown option `wait_ms`; the options are: .*timeoutMs/],
      [{ timeoutMs: NaN }, /`timeoutMs` must be a number/],
      [{ ttlMs: 30 }, /at least 100/],
      [{ signal: new AbortController() }, /must be an AbortSignal/],
      [{ ttlMs: 1e12 }, /over the limit/],
      [{ permits: 2 }, /`of` is missing/],
      [5000, /must be an object/],
    ];
    for (const [options, message] of cases) {
      await assert.rejects(locks.acquire("job", options as LockOptions), { code: "invalid", message });
    }
    await assert.rejects(locks.acquire(""), { code: "invalid" });
    await assert.rejects(locks.withLock("job", {} as () => void), /must be the function/);
  });

  test("a wrong URL is an error", async (t) => {
    const service = await Service.start(t);
    const closed = `http://127.0.0.1:${await freePort()}`;
    const page = (status: number) => listen(t, () => ({ status, body: "<html>" }));
    const cases: [string | string[], string, RegExp][] = [
      [closed, "unreachable", /ECONNREFUSED.*check the scheme, host and port/],
      [`${service.url}/locks`, "not-leasehold", /check the path/],
      [service.url.replace("http", "https"), "not-leasehold", /does not speak TLS/],
      [await page(200), "not-leasehold", /answered 200, but not as `leasehold serve` does/],
      [await page(502), "unreachable", /a proxy/],
      [[closed, await page(410)], "not-leasehold", /ECONNREFUSED.*\n.*answered 410/],
    ];
    const check = async ([url, code, message]: (typeof cases)[number]) => {
      const locks = client(t, { url });
      await assert.rejects(locks.acquire("job"), { code, message });
      await assert.rejects(locks.follow("job").next(), { code, message });
      await assert.rejects(
        locks.campaign("job", {}, () => undefined),
        { code, message },
      );
    };
    await Promise.all(cases.map(check));
  });

  test("a certificate needs its CA, its name and https", async (t) => {
    const [cert, key] = ["cert.pem", "key.pem"].map((name) => join(temporaryDirectory(t), name)) as [
      string,
      string,
    ];
    const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext";
    const args = [...request.split(" "), "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key];
    execFileSync("openssl", args, { stdio: "pipe" });
    const service = await Service.start(t, { args: ["--tls-cert", cert, "--tls-key", key] });
    const tls = { ca: readFileSync(cert) };
    assert.ok(await service.client({ tls }).tryAcquire("job"));
    await assert.rejects(service.client().acquire("job"), {
      code: "certificate",
      message: /self-signed.*`tls.ca`/,
    });
    const addon = (url: string, NODE_EXTRA_CA_CERTS: string) =>
      evaluate(
        t,
        `import { Client } from "leasehold"; console.log(await new Client().withLock("a", () => 6 * 7))`,
        {
          LEASEHOLD_URL: url.replace("http", "leasehold"),
          NODE_EXTRA_CA_CERTS,
        },
      );
    const url = service.url.replace("127.0.0.1", "localhost");
    await Promise.all([
      addon(service.url, cert).says(/^42$/m),
      addon(service.url, "").says(/ca=FILE/),
      addon(url, cert).says(/connect by a name/),
    ]);
    await assert.rejects(client(t, { url, tls }).acquire("job"), {
      code: "certificate",
      message: /localhost/,
    });
    await assert.rejects(
      client(t, { url: service.url.replace("https", "http") }).acquire("job"),
      /https:|scheme/,
    );
  });

  test("a wrong bearer token is an error, and a revoked one fails only new operations", async (t) => {
    const tokens = new Tokens(t);
    const [bearerToken, admin] = [tokens.create("--prefix", "shop/"), tokens.create()];
    const service = await Service.start(t, { args: tokens.args, bearerToken: admin });
    for (const bearerToken of [undefined, "lht_wrong"]) {
      const expected = { code: "unauthenticated", message: /LEASEHOLD_BEARER_TOKEN/ };
      await assert.rejects(service.client({ bearerToken }).acquire("job"), expected);
    }
    await assert.rejects(
      service.client({ bearerTokenFile: "missing" }).acquire("job"),
      /from .*missing: ENOENT/,
    );
    await assert.rejects(service.client({ bearerToken }).acquire("job"), { code: "forbidden" });

    const bearerTokenFile = join(temporaryDirectory(t), "token");
    const saved = `\ufeff${bearerToken}\r\n`;
    for (const [bytes, expected] of [
      [Buffer.from(saved), { code: "forbidden" }],
      [Buffer.from(saved, "utf16le"), { code: "forbidden" }],
      [Buffer.from(saved, "utf16le").swap16(), { code: "forbidden" }],
      [Buffer.from(bearerToken.padEnd(2 ** 20)), { code: "forbidden" }],
      [Buffer.from(bearerToken.padEnd(2 ** 20 + 1)), { message: /limit of 1 MiB/ }],
      [Buffer.from(bearerToken, "utf16le"), { message: /NUL byte/ }],
      [Buffer.from("café", "latin1"), { message: /not valid UTF-8/ }],
    ] as const) {
      writeFileSync(bearerTokenFile, bytes);
      await assert.rejects(service.client({ bearerTokenFile }).acquire("job"), expected);
    }

    let current = bearerToken;
    const url = await listen(t, ({ body, forward }) => {
      if (body.wait_ms) body.wait_ms = 100;
      return forward(service);
    });
    const locks = client(t, { url, bearerToken: () => current });
    const blocker = await service.client({ bearerToken: admin }).acquire("shop/job", LONG);
    const waiting = locks.acquire("shop/job");
    await service.hasWaiters("shop/job", 1);
    await tokens.revoke(bearerToken, service);
    await assert.rejects(locks.acquire("shop/other"), { code: "unauthenticated" });
    await eventually(() => locks.warnings.some(({ code }) => code === "unauthenticated"));
    current = admin;
    await blocker.release();
    await waiting;
  });

  for (const renewInWorker of [false, true]) {
    test(`holders follow a rotating bearer token ${renewInWorker ? "with" : "without"} a worker`, async (t) => {
      const tokens = new Tokens(t);
      const [old, next] = [tokens.create(), tokens.create()];
      const service = await Service.start(t, { args: tokens.args, bearerToken: next });
      const renewed = new Set<unknown>();
      const url = await listen(t, async ({ route, body, forward }) => {
        const answer = await forward(service);
        if (route === "renew" && answer.status === 200) renewed.add(body.name);
        return rewrite(answer, "renew_in_ms", 50);
      });
      const bothRenew = async () => {
        renewed.clear();
        await eventually(() => renewed.size === 2);
      };
      const bearerTokenFile = join(temporaryDirectory(t), "token");
      writeFileSync(bearerTokenFile, `${old}\n`);
      const bearerToken = () => Promise.resolve(readFileSync(bearerTokenFile, "utf8"));
      const fromFile = client(t, { url, renewInWorker, bearerTokenFile });
      const fromFunction = client(t, { url, renewInWorker, bearerToken });
      const locks = [await fromFile.acquire("a", LONG), await fromFunction.acquire("b", LONG)];

      rmSync(bearerTokenFile);
      await eventually(() => fromFile.warnings.length > 0 && fromFunction.warnings.length > 0);
      await bothRenew();
      await tokens.revoke(old, service);
      writeFileSync(bearerTokenFile, next);
      await bothRenew();
      for (const lock of locks) {
        assert.equal(lock.signal.aborted, false);
        await lock.release();
        await service.assertFree(lock.name);
      }
    });
  }
});
