// Each view has an address after the #, such as `nodes`, `channel/mails`, `jobs/mails?state=failed` or `job/mails?id=…`.

/** Encodes the parameters that have a value. */
const query = (params) => String(new URLSearchParams(Object.entries(params).filter(([, value]) => value)));

function address(target, params = {}) {
  const path = encodeURIComponent(target).replace("%2F", "/");
  return `#${path}?${query(params)}`.replace(/\?$/, "");
}

const jobAddress = ({ channel, id }) => address(`job/${channel}`, { id });
const reasonsAddress = (channel) => address(`channel/${channel}`, { show: "reasons" });
const listAddress = ({ channel, state, group, after }, conditions) => address(`jobs/${channel}`, { state, group, ...conditions, after });

/** What the present address names: { kind, name }, and its parameters. */
function route() {
  const [, kind, name, params] = /^#?(\w*)\/?([^?]*)(.*)$/s.exec(location.hash);
  try {
    return { ...Object.fromEntries(new URLSearchParams(params)), kind, name: decodeURIComponent(name) };
  } catch {
    return { kind: "", name: "" }; // The name is not UTF-8.
  }
}
