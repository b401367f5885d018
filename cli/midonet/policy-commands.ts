/** The commands `midonet policy show`, `suggest` and `reset`. */

import type { Command } from 'commander'
import type { PolicyInForce, Suggestion } from '../../api/policy.ts'
import type { Client } from '../client.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { addStoredListCommands } from './policy-lists.ts'
import { formatPolicies, formatSuggestion, withoutReplicas } from './policy-view.ts'
import { compactWidth, printText, type WideOption, withWide } from './terminal.ts'

interface PolicyOptions extends AgentOptions, WideOption {
  readonly json?: boolean
}

/** Adds the commands to `program`. */
export function addPolicyCommands(program: Command): void {
  const policy = program
    .command('policy')
    .description('Show and suggest network policies, and manage stored lists')

  withWide(agentCommand('show', policy))
    .alias('inspect')
    .description('Show the ingress and egress lists in force, and what each entry matches')
    .argument('[name]', 'Show only this container, service, project or network')
    .action(async (name: string | undefined, options: PolicyOptions) => {
      const query = new URLSearchParams(name === undefined ? {} : { name })
      const policies = (await withAgent(options, (client) =>
        client.call('GET', `/policy?${query}`),
      )) as readonly PolicyInForce[]
      if (options.json === true) printJson(policies)
      else
        printText(
          formatPolicies(
            compactWidth(options) === undefined ? policies : withoutReplicas(policies),
            name,
          ),
          options,
        )
    })

  addStoredListCommands(policy)

  agentCommand('suggest', policy)
    .description('Print the Compose options that allow the observed traffic of a network')
    .argument(
      '<network>',
      'A network or project whose containers have run with org.midonet.observe=true',
    )
    .addHelpText('after', '\nExample:\n  midonet policy suggest shop_default >policy.yaml')
    .action(async (network: string, options: PolicyOptions) => {
      const { suggestions, isProject } = await withAgent(options, (client) =>
        suggest(client, network),
      )
      if (options.json === true) return printJson(isProject ? suggestions : suggestions[0])
      console.log(formatSuggestion(...suggestions))
      // The output is often redirected to a file.
      if (suggestions.some(({ isComplete }) => !isComplete))
        console.error('midonet: the suggestion may be incomplete; its comments give the reason')
    })

  agentCommand('reset', policy)
    .description('Discard the observed traffic of a network; the lists in force do not change')
    .argument('<network>', 'The name of the network, which need not exist any more')
    .action(async (network: string, options: PolicyOptions) => {
      const result = await withAgent(options, (client) =>
        client.call('POST', '/policy/reset', { network }),
      )
      if (options.json === true) printJson(result)
      else console.log(`discarded the observed traffic of ${network}`)
    })
}

/** Returns the suggestion for a network, or those for the networks of a Compose project. */
async function suggest(client: Client, name: string) {
  const observed = (await client.call('GET', '/policy/observed')) as readonly string[]
  const read = async (network: string) =>
    (await client.call(
      'GET',
      `/policy/suggestion?${new URLSearchParams({ network })}`,
    )) as Suggestion
  const candidates = observed.includes(name)
    ? []
    : observed.filter((one) => one.startsWith(`${name}_`))
  // The project `shop` does not own the networks of the project `shop_test`.
  const own = (await Promise.all(candidates.sort().map(read))).filter(
    ({ network, networkKey }) => network === `${name}_${networkKey}`,
  )
  return { suggestions: own.length > 0 ? own : [await read(name)], isProject: own.length > 0 }
}
