/** The generated parts of the manual and of plugin.json match the code. */
import test from 'ava'
import { problemCodes } from '../../problems/index.ts'
import { readProjectFile, sectionOf } from '../lab/install/manual.ts'
import { generators } from './generated.ts'

for (const [file, generate] of Object.entries(generators))
  test(`${file} is up to date`, async (t) => {
    const text = readProjectFile(file)
    t.is(text, await generate(text), 'run: npm run docs')
  })

test('the reference explains exactly the problem codes that exist', (t) => {
  const table = sectionOf('docs/reference/codes.md', 'Problem codes')
  const firstColumn = table.match(/^\| `.*? \|/gm)?.join() ?? ''
  t.deepEqual(firstColumn.match(/[a-z-]+/g)?.sort(), [...problemCodes])
})
