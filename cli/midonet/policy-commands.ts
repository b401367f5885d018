/** The commands `midonet policy show`, `suggest` and `reset`. */
import type { Command } from 'commander'
import type { PolicyInForce, Suggestion } from '../../api/policy.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { addStoredListCommands } from './policy-lists.ts'
import { formatPolicies, formatSuggestion } from './policy-view.ts'

interface PolicyOptions extends AgentOptions {
  readonly json?: boolean
}

/** Adds the commands to `program`. */
export function addPolicyCommands(program: Command): void {
  const policy = program
    .command('policy')
    .description(
      'Show network policies, suggest them from observed traffic, and manage stored lists',
    )

  agentCommand('show', policy)
    .description('Show the ingress and egress lists in force, and what each entry matches')
    .argument('[name]', 'Show only this network, container or service')
    .action(async (name: string | undefined, options: PolicyOptions) => {
      const query = new URLSearchParams(name === undefined ? {} : { name })
      const policies = (await withAgent(options, (client) =>
        client.call('GET', `/policy?${query}`),
      )) as readonly PolicyInForce[]
      if (options.json === true) printJson(policies)
      else console.log(formatPolicies(policies, name))
    })

  addStoredListCommands(policy)

  agentCommand('suggest', policy)
    .description('Print the Compose options that allow the observed traffic of a network')
    .argument('<network>', 'A network whose containers have run with org.midonet.observe=true')
    .addHelpText('after', '\nExample:\n  midonet policy suggest shop_default >policy.yaml')
    .action(async (network: string, options: PolicyOptions) => {
      const suggestion = (await withAgent(options, (client) =>
        client.call('GET', `/policy/suggestion?${new URLSearchParams({ network })}`),
      )) as Suggestion
      if (options.json === true) return printJson(suggestion)
      console.log(formatSuggestion(suggestion))
      // The output is often redirected to a file.
      if (!suggestion.isComplete)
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
