import { work } from "./dchan.mjs";

await work(async (job) => {
  console.log("hello", job.value.name.trim());
});
