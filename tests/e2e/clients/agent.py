"""Lists and calls the tools of the example `gateway` with the official client of MCP.

The client checks each message, and each result against the output schema of its tool.
"""

import asyncio
import json
import sys
from typing import Any

from jsonschema import Draft202012Validator
from mcp import Client, MCPError
from mcp.types import CallToolResult, TextContent, Tool

ORDER = {
    "customer": {"name": "Ada", "address": {"street": "1 Via Roma", "city": "Turin"}},
    "lines": [{"item": "tea", "count": 2}],
    "payment": {"type": "card", "token": "1234"},
    "deliverOn": "2030-05-17",
}


def failure(result: CallToolResult) -> Any:
    [content] = result.content
    assert result.is_error and isinstance(content, TextContent), result
    return json.loads(content.text)


async def described_tools(client: Client) -> dict[str, Tool]:
    """A gateway that has just started may not know the service yet."""
    async with asyncio.timeout(60):
        while True:
            tools = (await client.list_tools()).tools
            if all(tool.output_schema for tool in tools):
                return {tool.name: tool for tool in tools}
            await asyncio.sleep(0.1)


async def use_tools(client: Client) -> None:
    tools = await described_tools(client)
    assert list(tools) == ["Orders_find", "Orders_place", "Orders_track"], tools
    for tool in tools.values():
        assert tool.description and tool.output_schema, tool
        Draft202012Validator.check_schema(tool.input_schema)
        Draft202012Validator.check_schema(tool.output_schema)
    assert [bool(tool.annotations and tool.annotations.read_only_hint) for tool in tools.values()] == [True, False, True]
    wrong = {"order": ORDER | {"payment": {"type": "cheque"}}}
    arguments = Draft202012Validator(tools["Orders_place"].input_schema)
    assert arguments.is_valid({"order": ORDER}) and not arguments.is_valid(wrong)

    placed = (await client.call_tool("Orders_place", {"order": ORDER})).structured_content
    assert placed["result"]["details"] == ORDER | {"note": None}, placed
    known = {"id": placed["result"]["id"]}
    assert (await client.call_tool("Orders_find", known)).structured_content == placed
    steps = (await client.call_tool("Orders_track", known)).structured_content
    assert [step["percent"] for step in steps["result"]] == [20, 50, 100], steps

    empty = failure(await client.call_tool("Orders_place", {"order": ORDER | {"lines": []}}))
    assert (empty["executed"], empty["error"]["error"]) == ("yes", "Empty"), empty
    refused = failure(await client.call_tool("Orders_place", wrong))
    assert refused["executed"] == "no" and "cheque" in refused["error"]["message"], refused
    missing = failure(await client.call_tool("Orders_track", {"id": 0}))
    assert missing["error"]["code"] == "not_found", missing
    try:
        # It is exposed over HTTP only.
        await client.call_tool("Orders_list", {})
    except MCPError as error:
        assert error.code == -32602, error
    else:
        raise AssertionError("a method that is no tool was called")


async def main(urls: list[str]) -> None:
    for url in urls:
        for mode, version in [("auto", "2026-07-28"), ("legacy", "2025-11-25")]:
            async with Client(url, mode=mode) as client:
                assert client.protocol_version == version, client.protocol_version
                await use_tools(client)
            print(f"The tools at {url} work with the version {version}.")


asyncio.run(main(sys.argv[1:]))
