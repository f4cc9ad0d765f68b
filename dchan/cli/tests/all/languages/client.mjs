// client.mjs FUNCTION NAME VALUE OPTIONS: prints each result of the function as JSON. `client.py` does the same.
import * as dchan from "./dchan.mjs";

function show(result) {
  console.log(JSON.stringify(result));
}

async function pause() {
  console.error("it pauses");
  await process.stdin.toArray();
}

const [action, name] = process.argv.slice(2, 4);
const [value, options] = process.argv.slice(4).map((text) => JSON.parse(text));
try {
  if (["push", "publish", "call"].includes(action)) {
    show(await dchan[action](name, value, options));
  } else {
    for await (const item of dchan.stream(name, value, options)) {
      if (action === "leave") break;
      if (action === "hoard") await pause();
      show(item);
    }
    if (action === "leave") await pause();
  }
} catch (error) {
  console.error(`the status is ${error.status}`);
  console.error(error);
  process.exitCode = 1;
}
