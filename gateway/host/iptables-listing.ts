/** The listing of iptables tables, and the tokenizer for the lines of `iptables -S`. */
import { type Run, runToResult } from './exec.ts'

/** The names that differ between the IP versions. `legacy` is the file that lists the legacy tables. */
export const families = {
  4: {
    command: 'iptables',
    nft: 'ip',
    legacy: 'ip_tables_names',
    forwarding: 'net/ipv4/ip_forward',
  },
  6: {
    command: 'ip6tables',
    nft: 'ip6',
    legacy: 'ip6_tables_names',
    forwarding: 'net/ipv6/conf/all/forwarding',
  },
} as const

/** An option of a rule, such as `! -i eth0`. `value` is its first argument, or empty. */
export interface IptablesMatch {
  readonly option: string
  readonly value: string
  readonly isNegated: boolean
}

/** A line of a listing. */
export interface IptablesLine {
  /** `-A` for a rule, `-N` for a chain and `-P` for a policy. */
  readonly verb: string
  readonly chain: string
  /** The words after the chain. A quoted text is one word, and keeps its quotes. */
  readonly words: readonly string[]
  /** The options before the target. */
  readonly matches: readonly IptablesMatch[]
  readonly target?: { readonly kind: 'jump' | 'goto'; readonly name: string }
}

/**
 * Lists a table, by default the filter table. Returns undefined if the command is missing or does not support it.
 * @throws GatewayError after any other failure, which leaves the table's content unknown
 */
export async function listTable(
  run: Run,
  command: string,
  table?: string,
): Promise<readonly string[] | undefined> {
  const selection = table === undefined ? [] : ['-t', table]
  const { code, stdout } = await runToResult(run, command, ['-w', '5', ...selection, '-S'])
  return code === 0 ? stdout.trim().split('\n') : undefined
}

/** Splits a line of a listing into its parts. */
export function tokenize(line: string): IptablesLine {
  const [verb = '', chain = '', ...words] = line.match(/"(?:[^"\\]|\\.)*"|\S+/g) ?? []
  const matches: IptablesMatch[] = []
  for (let at = 0; at < words.length; at++) {
    const option = words[at] ?? ''
    const next = words[at + 1] ?? ''
    if (option === '-j' || option === '-g') {
      const kind = option === '-j' ? 'jump' : 'goto'
      return { verb, chain, words, matches, target: { kind, name: next } }
    }
    if (!option.startsWith('-')) continue
    // iptables does not quote a comment such as `-j`.
    const hasValue = option === '--comment' || !/^[-!]/.test(next)
    matches.push({ option, value: hasValue ? next : '', isNegated: words[at - 1] === '!' })
    if (hasValue) at++
  }
  return { verb, chain, words, matches }
}
