/** Returns the id of a bridge's outbound chain for `enable_icc=false`. driver/model/network/icc.ts writes the chain. */
export function isolationChain(bridge: string): string {
  return `${bridge}:apart`
}
