// Finds the properties that only the package itself uses. The build shortens them, which the
// minifier of an application cannot do.
import ts from "typescript";

/**
 * A name is internal if the compiler traces each of its uses to a member of one of our classes, or
 * of an interface with the tag `@internal`, and if neither users nor the glue need it.
 *
 * @param {string} folder The folder of tsconfig.json.
 * @param {string[]} published The paths of the declarations that users get.
 * @param {string} glue The path of the code of wasm-bindgen, which has no types.
 * @returns {Record<string, string>} The short name of each.
 */
export function shortNames(folder, published, glue) {
    const { config } = ts.readConfigFile(`${folder}/tsconfig.json`, ts.sys.readFile);
    const { fileNames, options } = ts.parseJsonConfigFileContent(config, ts.sys, folder);
    const program = ts.createProgram(fileNames, options);
    const checker = program.getTypeChecker();
    /** @param {ts.Node} member */
    const isInternal = (member) => {
        const owner = ts.isParameter(member) ? member.parent.parent : member.parent;
        const isTagged = ts.isInterfaceDeclaration(owner) && ts.isInternalDeclaration(owner);
        return fileNames.includes(member.getSourceFile().fileName) && (ts.isClassDeclaration(owner) || isTagged);
    };
    // `others` are the names that must stay.
    const [uses, others] = [new Map(), new Set()];
    for (const node of program.getSourceFiles().flatMap((file) => (file.isDeclarationFile ? [] : nodesOf(file)))) {
        const members = ts.isIdentifier(node) ? membersOf(checker, node) : undefined;
        if (members?.length > 0 && members.every(isInternal)) {
            // A tagged member is in a class that users see, and one letter could be theirs, too.
            const weight = members.some((it) => ts.isInternalDeclaration(it)) ? -1000 : 1;
            uses.set(node.text, (uses.get(node.text) ?? 0) + weight);
        } else if (members) others.add(node.text);
    }
    for (const path of [...published, glue])
        for (const node of nodesOf(ts.createSourceFile(path, ts.sys.readFile(path), ts.ScriptTarget.Latest))) {
            // In the glue, these are our objects and the exports of the module.
            const isNeeded = path === glue ? ts.isPropertyAccessExpression(node) && !["arg0", "wasm"].includes(node.expression.text) : ts.isClassElement(node) || ts.isTypeElement(node);
            if (isNeeded) others.add(node.name?.text);
        }
    // Frequent names get one letter. Frequent letters compress best.
    const letters = [..."etrsinoaldhcufpmgbwyvkxjzq"];
    const pairs = letters.flatMap((second) => letters.slice(0, 14).map((first) => first + second));
    const short = [...letters, ...letters.map((it) => it.toUpperCase()), ...pairs].filter((it) => !others.has(it));
    const names = [...uses.keys()].filter((name) => !others.has(name)).sort((a, b) => uses.get(b) - uses.get(a));
    return Object.fromEntries(names.map((name, at) => [name, short[at]]));
}

/** @type {(node: ts.Node, all?: ts.Node[]) => ts.Node[]} */
function nodesOf(node, all = []) {
    all.push(node);
    ts.forEachChild(node, (child) => void nodesOf(child, all));
    return all;
}

/**
 * The declarations of the property that `name` stands for; `undefined` if it names no property.
 *
 * @param {ts.TypeChecker} checker
 * @param {ts.Identifier} name
 * @returns {readonly ts.Node[] | undefined}
 */
function membersOf(checker, name) {
    const { parent } = name;
    /** @param {ts.Type | undefined} type */
    const inType = (type) => (type?.isUnion() ? type.types : [type]).flatMap((it) => it?.getProperty(name.text)?.declarations ?? []);
    if (ts.isBindingElement(parent) && ts.isObjectBindingPattern(parent.parent))
        return (parent.propertyName ?? parent.name) === name ? inType(checker.getTypeAtLocation(parent.parent)) : undefined;
    if (!("name" in parent) || parent.name !== name) return undefined;
    if (ts.isPropertyAccessExpression(parent)) return checker.getSymbolAtLocation(name)?.declarations ?? [];
    if (ts.isObjectLiteralExpression(parent.parent)) return inType(checker.getContextualType(parent.parent));
    return ts.isClassElement(parent) || ts.isTypeElement(parent) ? [parent] : undefined;
}
