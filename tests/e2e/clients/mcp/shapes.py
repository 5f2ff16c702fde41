"""Calls every tool of `tests/api/shapes` with the official Python client of MCP, which checks each result against the
output schema of its tool."""

import asyncio
import json
import sys
from pathlib import Path

from jsonschema import Draft202012Validator
from mcp import Client

# These do not return their argument as it is.
CHANGED = ["count", "level", "receipt"]


async def main(base: str, file: str) -> None:
    values = json.loads(Path(file).read_text(encoding="utf-8"))
    for mode in ["auto", "legacy"]:
        async with Client(f"{base}/mcp", mode=mode) as client:
            tools, calls = (await client.list_tools()).tools, 0
            for tool in tools:
                assert tool.output_schema, tool
                Draft202012Validator.check_schema(tool.input_schema)
                Draft202012Validator.check_schema(tool.output_schema)
                method = tool.name.partition("Shapes_")[2]
                for value in values[method] if method else [None]:
                    result = await client.call_tool(tool.name, {"value": value} if method else {})
                    assert result.is_error == (tool.name == "test_error_handling"), result
                    if method and method not in CHANGED:
                        assert result.structured_content == {"result": value}, result
                    calls += 1
            assert len(tools) == len(values) + 2
            print(f"Python: {calls} calls of {len(tools)} tools with {client.protocol_version}")


asyncio.run(main(*sys.argv[1:]))
