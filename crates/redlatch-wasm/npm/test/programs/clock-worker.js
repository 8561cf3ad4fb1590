// Answers how far each clock has advanced after ten timers of 1.9 ms.
const read = () => ({ wall: Date.now(), steady: performance.now() });

function oversleep(ms) {
    const timer = new Promise((resolve) => setTimeout(resolve, ms));
    // Makes the timer late. `new Date()` shows the real time.
    const start = new Date();
    for (let now = start; now - start < 5; ) now = new Date();
    return timer;
}

export default {
    async fetch() {
        await oversleep(1);
        const before = read();

        for (let count = 0; count < 10; count += 1) await oversleep(1.9);

        const after = read();
        return Response.json({ wall: after.wall - before.wall, steady: after.steady - before.steady });
    },
};
