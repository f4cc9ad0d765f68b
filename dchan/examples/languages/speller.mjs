import { work } from "./dchan.mjs";

await work(async function* (request) {
  try {
    yield* request.value;
  } finally {
    console.log("the stream is over"); // This also runs if the caller leaves.
  }
});
