// Answers how far each clock has advanced after ten timers of 1.9 ms.
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const read = () => ({ wall: Date.now(), steady: performance.now() });

export default {
    async fetch() {
        await sleep(1);
        const before = read();

        for (let count = 0; count < 10; count += 1) {
            const timer = sleep(1.9);
            // Makes the timer late. `new Date()` shows the real time.
            const start = new Date();
            for (let now = start; now - start < 5; ) now = new Date();
            await timer;
        }

        const after = read();
        return Response.json({ wall: after.wall - before.wall, steady: after.steady - before.steady });
    },
};
