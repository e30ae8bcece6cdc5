// The rules that depend on time, with times that the test gives.
const assert = require("node:assert/strict");
const { test } = require("node:test");
const { Liveness } = require("../dist/network/liveness");
const { Backpressure } = require("../dist/pipeline/backpressure");

/** How long a link that has just connected is silent until it is given up. */
function silenceUntilLoss(liveness, roundTripMs) {
  liveness.heard();
  liveness.connected(roundTripMs);
  let silentMs = 10;
  while (liveness.check(10, 200) !== "give up") silentMs += 10;
  return silentMs;
}

test("the wait for a silent node doubles with each loss in a row, and grows with the round trip", () => {
  const liveness = new Liveness();
  const waits = Array.from({ length: 6 }, () => silenceUntilLoss(liveness, 1));
  assert.deepEqual(waits, [700, 1200, 2200, 4200, 8200, 16_200]);
  assert.equal(silenceUntilLoss(new Liveness(), 600), 2600);
});

test("a burst is admitted until the rate is known, and then what can be served in half its time", () => {
  const backpressure = new Backpressure();
  assert.deepEqual([backpressure.admits(249_999, 1000, 0), backpressure.admits(250_000, 1000, 0)], [true, false]);
  for (let now = 0; now <= 1000; now++) {
    for (let answers = 0; answers < 10; answers++) backpressure.noteAnswer();
    backpressure.measure(5000, now);
  }
  assert.deepEqual([backpressure.admits(9000, 2000, 1000), backpressure.admits(11_000, 2000, 1000)], [true, false]);
  assert.equal(backpressure.admits(4000, 1, 1000), true);
});
