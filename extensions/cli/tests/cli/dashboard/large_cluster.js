// Mocks `fetch` and `EventSource` with a cluster of 300 nodes and 100 services. Two of its three
// voters are lost, including the only provider of a service. The test controls the mock via `made`.
(() => {
  const ODD_SERVICE = "<img src=x>/#%?q=";
  const LOST_MS = 300_000;
  const times = (length, make) => Array.from({ length }, (_, at) => make(at));

  const nodes = times(300, (at) => {
    const state = at === 1 || at === 2 ? "lost" : at % 50 === 49 ? "silent" : "up";
    const figures = {
      cpu_permille: 3 * at, memory_permille: 400, process_memory: 1e8, running: 1, queued: 0,
      calls_per_second: 50, failed_per_second: 0, errors_per_second: at === 3 ? 12 : 0, p50_us: 400,
      p99_us: 9000, uptime_seconds: 9000, version: "1.0.0",
    };
    return {
      name: `node-${at}`, id: `id-${at}`, state, tags: [], services: at === 2 ? [ODD_SERVICE] : [],
      address: `10.0.${at >> 8}.${at % 256}:9443`, machine: `machine-${at}`, reach: "direct",
      roles: at < 3 ? ["voter"] : [], gone_seconds: state === "lost" ? LOST_MS / 1000 : null,
      ...(state === "up" && figures),
    };
  });

  const served = ["Long".repeat(30), ...times(98, (at) => `Stock-${at + 1}`)]
    .map((service, at) => ({ service, version: "", methods: ["find"], nodes: [`node-${at + 3}`] }));
  const rates = { calls_per_second: 5, failed_per_second: 0 };
  const services = [
    { service: ODD_SERVICE, version: "", methods: [], nodes: [], state: "no node", problem: "node-2 was lost", ...rates },
    ...served.map((row) => ({ ...row, state: "ok", problem: null, ...rates })),
  ];

  const failure = (age_ms, cause) => ({
    age_ms, cause, count: 7, service: "Stock-1", method: "Stock-1.find", nodes: ["node-0"],
    node: "node-0", error: "the method did not run",
  });
  const loss = (name) => ({
    kind: "lost", subject: name, text: `${name} was lost`, nodes: [], first_ms: LOST_MS,
    last_ms: LOST_MS, count: 1, is_warning: true,
  });
  const voter = (name, state) => ({ name, state, behind: null, file_bytes: null, free_bytes: null, problem: null });
  const problem = (check, text, remedy) => ({ check, is_problem: true, text, remedy });

  const edge = (from, to, more) => ({
    from, from_is_service: true, to, per_second: 5, failed_per_second: 0, errors_per_second: 0,
    p99_us: 9000, is_failing: false, methods: ["find"], ...more,
  });
  // 200 edges, with a cycle, a self edge, and a node that has the name of a service. The failing
  // edge has the lowest rate.
  const graph = [
    edge("node-0", "Stock-1", { from_is_service: false, per_second: 1200, errors_per_second: 360 }),
    edge("Stock-1", "Stock-2", { from_is_service: false }),
    edge("Stock-1", "Stock-1"),
    edge("Stock-2", "Stock-1"),
    edge("Stock-1", served[0].service),
    ...times(97, (at) => edge(`Stock-${(at >> 2) + 1}`, `Stock-${at + 2}`)),
    ...times(97, (at) => edge(`node-${at + 3}`, `Stock-${at + 2}`, { from_is_service: false })),
    edge("Stock-1", ODD_SERVICE, { per_second: 0.5, failed_per_second: 0.5, is_failing: true, methods: [ODD_SERVICE] }),
  ];
  const methods = [{
    service: "Stock-1", method: "find", per_second: 1200, failed: 0, refused: 0, failed_per_second: 0,
    errors_per_second: 360, p99_us: 9000, running: 17, oldest_ms: 180_000,
  }];

  const answers = {
    "api/summary": {
      realm: "shop", services, graph, methods, events: [], silent: [], locks: { error: "no majority" },
      work: [], work_graph: [], work_totals: {},
      verdict: { health: "unhealthy", headline: "unhealthy: 2 problems, 2 causes; failure tolerance: exceeded (voters); jobs are not checked yet" },
      findings: [
        problem("voters", "2 of 3 voters are missing", "look at `nebula voters`"),
        problem("services", `\`${ODD_SERVICE}\` has no node`, "start a node that serves it"),
      ],
      failures: [failure(0, "overloaded"), failure(3_600_000, "deadline")],
      incidents: [loss("node-1"), loss("node-2")],
      voters: [voter("node-0", "no leader"), voter("node-1", "missing"), voter("node-2", "missing")],
    },
    "api/history": {
      step_seconds: 15, end_ms: Date.now(), calls_per_second: times(960, (at) => at),
      failed_per_second: times(960, (at) => (at === 958 ? 42 : 0)), errors_per_second: times(960, () => 0),
      p99_us: times(960, () => 9000),
      cpu_permille: times(960, () => 900), nodes: times(960, (at) => (at < 940 ? 300 : 298)),
    },
    [`api/service/${encodeURIComponent(ODD_SERVICE)}`]: {
      description: null, instances: [], methods: [], failures: [], incidents: [],
    },
  };

  const made = (window.made = { graph, requests: [], messages: 0, isConnected: true });
  // Requests wait until `made.answer()`.
  const mayAnswer = new Promise((resolve) => (made.answer = resolve));
  made.fail = (name) => {
    const [row] = services.splice(services.findIndex(({ service }) => service === name), 1);
    services.unshift({ ...row, state: "failing", problem: "its calls fail" });
  };

  window.fetch = async (url) => {
    made.requests.push(url);
    await mayAnswer;
    return answers[url] ? Response.json(answers[url]) : new Response("it is frozen", { status: 502 });
  };

  window.EventSource = class {
    #timer = setInterval(() => {
      made.messages += 1;
      if (made.isConnected) this.onmessage({ data: JSON.stringify({ nodes, services: served }) });
      else this.onerror();
    }, 500);

    close() {
      clearInterval(this.#timer);
    }
  };
})();
