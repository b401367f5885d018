/** The outbound chain of a bridge whose networks have `enable_icc=false`; driver/model/icc.ts writes it. */
export function apartChain(bridge: string): string {
  return `${bridge}:apart`
}
