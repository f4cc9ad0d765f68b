// Services and their servers.

const callColumns = () => [
  numberColumn("Calls/s", "rate", { format: short }),
  numberColumn("Errors/s", "errors", { format: short, css: "from500", hint: "Calls that end without a reply" }),
  slotsColumn("busy", "from700"),
  numberColumn("p50", "p50", { format: millis, css: "from500", hint: "Median latency at the server" }),
  numberColumn("p99", "p99", { format: millis, hint: "99th percentile of the latency at the server" }),
];

const serviceLink = (name) => line(name, address(`service/${name}`));
const serviceColumn = () => textColumn("Service", (row) => row.name, { cell: (row) => serviceLink(row.name) });

function servicesCard() {
  const serversCell = ({ servers }) => firstOf(servers.map((server) => server.node), nodeLink) ?? "none";
  return tableCard({
    id: "services",
    title: "Services",
    rows: snapshot.services,
    keyOf: (service) => service.name,
    troubles: (service) => troublesOf(`service/${service.name}`),
    words: ({ name, servers }) => [name, ...servers.flatMap(({ node }) => [node, nodeName(node)])],
    columns: [
      serviceColumn(),
      ...callColumns(),
      { head: "Trend", hint: "p99 over the last hour", css: "from1000", cell: (row) => sparkline(row.past, 2 * row.usual) },
      textColumn("Servers", (service) => service.servers.length, { field: "places", css: "from850", cell: serversCell }),
    ],
  });
}

function serviceView({ name }) {
  const service = snapshot.services.find((row) => row.name === name);
  if (!service) return missingView("services", name);

  const figures = facts([
    ["Calls", `${short(service.rate)}/s`],
    ["Errors", `${short(service.errors)}/s`],
    ["Busy slots", `${whole(service.busy)} of ${whole(service.places)}`],
    ["p50", service.p50 && millis(service.p50)],
    ["p99", service.p99 && millis(service.p99)],
    ["Usual p99", service.usual && millis(service.usual)],
  ]);
  const content = [
    problemsCard(troublesOf(`service/${name}`)),
    card({ id: "facts" }, figures),
    service.past.length > 0 && card({ title: "Latency (p99)" }, barChart({ p99: hourOf([service.past]) }, millis)),
    serversCard(service.servers, nodeColumn()),
  ];
  return { section: "services", title: name, content };
}

/** The servers of a service or of a node. */
function serversCard(rows, nameColumn) {
  const keyOf = (server) => server.name ?? server.node;
  return tableCard({ id: "servers", title: "Servers", rows, keyOf, columns: [nameColumn, ...callColumns()] });
}
