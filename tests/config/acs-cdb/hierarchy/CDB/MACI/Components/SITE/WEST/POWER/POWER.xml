<Component Name="POWER" Type="IDL:p:1.0" Container="SITE/WEST/powerContainer" ImplLang="java"/>
