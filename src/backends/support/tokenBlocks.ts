/**
 * Fencing tokens on a backend that numbers its grants. Each number stands for a block of tokens, so every caller in a
 * hand-over gets a token of its own.
 */

/** How many fencing tokens a grant comes with. */
export const tokensPerGrant = 1024

/** The first token of the grant with that number. */
export const firstToken = (number: bigint | number | string): bigint => BigInt(number) * BigInt(tokensPerGrant)
