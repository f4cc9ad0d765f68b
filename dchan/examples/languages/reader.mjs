import { stream } from "./dchan.mjs";

for await (const letter of stream("spell", process.argv[2], { itemWithin: "3s" })) {
  console.log(letter);
}
