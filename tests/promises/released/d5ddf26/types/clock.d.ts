/** Where a client reads the time. Both in ms. */
export interface TimeSource {
    /** The wall clock, as `Date.now`: counts suspended time, but can be set. */
    date(): number;
    /** As `performance.now`: never set back, but may stand still while the machine is suspended. */
    performance(): number;
}
