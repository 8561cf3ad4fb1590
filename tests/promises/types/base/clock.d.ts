export interface TimeSource {
    date(): number;
    performance(): number;
}
