// Calls every tool of `tests/api/shapes` with both official TypeScript clients of MCP, which check each result against the
// output schema of its tool. They print their warnings, so `.ci/clients` requires an empty standard error.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import * as current from "@modelcontextprotocol/client";
import { discoverOAuthProtectedResourceMetadata, extractWWWAuthenticateParams } from "@modelcontextprotocol/sdk/client/auth.js";
import { Client } from "@modelcontextprotocol/sdk/client/index.js";
import { StreamableHTTPClientTransport } from "@modelcontextprotocol/sdk/client/streamableHttp.js";

const [base, file] = process.argv.slice(2);
const values = JSON.parse(readFileSync(file, "utf8"));
const url = new URL(`${base}/mcp`);
const info = { name: "shapes", version: "1" };
// These do not return their argument as it is.
const changed = ["count", "level", "receipt"];

const stateless = { versionNegotiation: { mode: { pin: "2026-07-28" } } };
for (const [label, client, transport] of [
  ["sdk", new Client(info), new StreamableHTTPClientTransport(url)],
  ["client, with a handshake", new current.Client(info), new current.StreamableHTTPClientTransport(url)],
  ["client, stateless", new current.Client(info, stateless), new current.StreamableHTTPClientTransport(url)],
]) {
  await client.connect(transport);
  const { tools } = await client.listTools();
  let calls = 0;
  for (const { name, outputSchema } of tools) {
    assert(outputSchema, name);
    const method = name.match(/^Shapes_(.*)/)?.[1];
    for (const value of method ? values[method] : [undefined]) {
      const result = await client.callTool({ name, arguments: method ? { value } : {} });
      assert.equal(result.isError, name === "test_error_handling", JSON.stringify(result));
      if (method && !changed.includes(method)) assert.deepEqual(result.structuredContent, { result: value });
      calls++;
    }
  }
  assert.equal(tools.length, Object.keys(values).length + 2);
  console.log(`${label}: ${calls} calls of ${tools.length} tools with ${transport.protocolVersion}`);
  await client.close();
}

// A host finds the issuer from a 401.
const guarded = `${base}/private/mcp`;
const refused = await fetch(guarded, { method: "POST", headers: { "content-type": "application/json" }, body: "{}" });
const { resourceMetadataUrl, scope } = extractWWWAuthenticateParams(refused);
const metadata = await discoverOAuthProtectedResourceMetadata(guarded, { resourceMetadataUrl });
assert.deepEqual([scope, metadata.resource, metadata.authorization_servers], ["shapes", guarded, [`${base}/issuer`]]);
