/** The graphs that the console draws. */

/** A word in the second line of a box. */
export interface Note {
  readonly text: string
  readonly tone?: string
}

/** A box, or a frame around the boxes that name it as their parent. */
export interface Node {
  readonly id: string
  readonly name: string
  readonly notes: readonly Note[]
  /** The CSS class that selects its style. */
  readonly kind: '' | 'frame' | 'application' | 'outside' | 'device' | 'chosen' | 'several'
  /** The number of characters for which its notes have room. The size of a box must not follow the traffic. */
  readonly noteLength: number
  /** Set for a box with its notes beside its name. A window has more spare width than height. */
  readonly isFlat?: boolean | undefined
  /** The number of replicas. */
  readonly count?: number | undefined
  readonly parent?: string | undefined
  readonly link?: string | undefined
}

/** A line between two boxes. With a tone, it is an arrow. */
export interface Edge {
  readonly from: string
  readonly to: string
  readonly tone?: string
  readonly title?: string
}

/** Boxes and the lines between them. A frame precedes its boxes. */
export interface GraphData {
  readonly nodes: readonly Node[]
  readonly edges: readonly Edge[]
}

/** Returns the identity of an edge. */
export function edgeId({ from, to, tone }: Edge): string {
  return [from, to, tone].join('\n')
}
