/** Returns the id of a bridge's outbound chain for `enable_icc=false`. driver/model/icc.ts writes the chain. */
export function isolationChain(bridge: string): string {
  return `${bridge}:apart`
}
